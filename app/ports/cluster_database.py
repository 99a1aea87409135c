"""The identity of the database that the gateways of a cluster share. See app/core/cluster/database.py.

These methods work also while the metadata store refuses the database. They raise StoreError.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from app.core.cluster.database import DatabaseMark, FoundDatabase, ShardChecks
from app.core.cluster.versions import ControlVersion
from app.core.errors import WrongDatabase
from app.core.garbage_collection import Pause
from app.core.partitions import Shard


class ClusterDatabase(Protocol):
    """The database as one process of a gateway sees it."""

    def verify(self) -> DatabaseMark:
        """Check the database now, or the first of several shards; its id and positions. Raises WrongDatabase."""
        ...

    def verify_others(self) -> ShardChecks:
        """Check all shards but the first now. Raises nothing."""
        ...

    def shards(self) -> Sequence[Shard]:
        """The shards, as they were last listed. Never waits."""
        ...

    def inspect(self, shard: Shard) -> None:
        """Check one shard now, and change nothing. Raises WrongDatabase."""
        ...

    def prepare_partitions(self) -> None:
        """Give the partitions the identity of the database, unless that was done before. Call it after `verify`."""
        ...

    def make_durable(self, mark: DatabaseMark) -> None:
        """Ensure that a crash of the database cannot undo `mark`, a result of a check. Call before recording it."""
        ...

    def find(self) -> FoundDatabase:
        """The id and position of the database, right or wrong."""
        ...

    def ensure_id(self, database_id: str) -> str:
        """Give the database this id unless it has one; its id. Concurrent callers get the same."""
        ...

    def is_acceptance_requested(self) -> bool:
        """Whether a restore procedure has asked, in the database itself, to accept it."""
        ...

    def decline_acceptance(self) -> None:
        """Withdraw that request. The database stays refused until an operator accepts it."""
        ...

    def suspend(self, refusal: WrongDatabase | None) -> None:
        """Make this process refuse a database that is otherwise the right one; None ends that."""
        ...

    def restrict(self, check: Callable[[], None]) -> None:
        """Call `check` before each use of the metadata store by this process; it raises Unavailable to prevent it."""
        ...

    def control_version(self) -> ControlVersion:
        """The newest version of the control state that a gateway has recorded. Raises WrongDatabase too."""
        ...

    def record_control_version(self, version: ControlVersion) -> None:
        """Replace that version. Raises WrongDatabase too."""
        ...

    def activity(self) -> dict[str, object]:
        """For each gateway, a value that changes every few seconds while it uses the database."""
        ...

    def release_claim(self) -> None:
        """End the claim and the isolation with which a copy of a cluster accepted the database."""
        ...

    def accept(self, pause: Pause) -> DatabaseMark:
        """In one transaction: pause garbage collection, give a database without an id the cluster's, and move it to an
        era above every position known here. A copy of a cluster also claims and isolates it. Returns its new mark.

        Every shard must respond. Raises WrongDatabase if one has the partitions of another shard or database,
        or if two have a bucket of the same name."""
        ...
