"""Finds the other gateways that serve a database. A gateway on a copy of it must neither stop them nor delete data."""

from collections.abc import Callable, Collection, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from app.core.cluster.database import ACCEPT_COMMAND
from app.core.errors import DatabaseUnverified, Unavailable, WrongDatabase
from app.core.limits import HEARTBEAT_SECONDS, HEARTBEAT_SECONDS_MAX, NODE_NAME_CHARS_MAX
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.core.placement.database_report import REFUSED
from app.ports.cluster_database import ClusterDatabase

SETTLE_SECONDS: Final = HEARTBEAT_SECONDS_MAX + 2 * HEARTBEAT_SECONDS
"""After this time, heartbeats show that a gateway has stopped or has lost its database."""
_QUIET_SECONDS: Final = 2 * HEARTBEAT_SECONDS  # a new leader has heard all gateways by then
_UNVERIFIED: Final = "checking that the other gateways use the same metadata database"
_COPY: Final = "the metadata database shows no activity of the other gateways, so it may be a copy"
_CORRECT_URL: Final = f"Correct metadata_url, or stop them and run `{ACCEPT_COMMAND}`"
_COMPARE_MEMBERS: Final = (
    "Check with `zapfs database members` that this machine's database member belongs with theirs, or stop those "
    f"machines and run `{ACCEPT_COMMAND}`"
)


class OtherGateways(NamedTuple):
    """The other gateways that use a database. `has_same_address`: one of them has this gateway's database address.

    `is_settled`: the result has lasted too long to come from outdated or missing heartbeats. `refused_shards`: by
    gateway, the shards that it refuses while it serves the others."""

    serving: tuple[str, ...]
    is_settled: bool
    has_same_address: bool = False
    refused_shards: Mapping[str, frozenset[str]] = MappingProxyType({})

    def users_of(self, shards: Collection[str]) -> list[str]:
        """Those that may have a current copy of any of these shards; all of them if the database is not sharded."""
        return [
            name for name in self.serving if not shards or not self.refused_shards.get(name, frozenset()) >= {*shards}
        ]


class ServingGateways:
    """Reads heartbeats. `database`: as in this gateway's NodeReport. `fetch_health` raises Unavailable."""

    def __init__(
        self,
        node_id: str,
        database: str,
        fetch_health: Callable[[], Mapping[str, NodeHealth]],
        monotonic: Callable[[], float],
    ) -> None:
        self._node_id = node_id
        self._database = database
        self._fetch_health = fetch_health
        self._monotonic = monotonic
        self._any_serving: bool | None = None
        self._since_s = self._last_s = 0.0

    def _is_own(self, report: NodeReport) -> bool:
        """A drill may have copied the node_id. A report has no database at first, and a long address is truncated."""
        return report.node_id == self._node_id and report.database in ("", self._database[:NODE_NAME_CHARS_MAX])

    def observe(self) -> OtherGateways | None:
        """Call it about every second. None while the managers are unreachable."""
        try:
            health = self._fetch_health()
        except Unavailable:
            self._any_serving = None
            return None
        reports = (one.report for one in health.values() if one.up and one.report and not self._is_own(one.report))
        serving = {
            one.node_id: one for one in reports if one.role == "metadata" and (one.uses_database or not one.unready)
        }
        now_s = self._monotonic()
        if bool(serving) != self._any_serving or now_s - self._last_s > HEARTBEAT_SECONDS_MAX:
            self._any_serving, self._since_s = bool(serving), now_s
        self._last_s = now_s
        needed_s = SETTLE_SECONDS if serving else _QUIET_SECONDS
        return OtherGateways(
            tuple(sorted(serving)),
            is_settled=now_s - self._since_s >= needed_s,
            has_same_address=any(report.database == self._database for report in serving.values()),
            refused_shards={name: _refused_shards(report) for name, report in serving.items()},
        )


def _refused_shards(report: NodeReport) -> frozenset[str]:
    shards = report.database_report.shards if report.database_report else ()
    return frozenset(shard.name for shard in shards if shard.state == REFUSED)


class SharedDatabaseCheck:
    """Verifies once after a start that this gateway shares its database with those that are already serving.

    The dump of an idle cluster has the right id and position. Only the missing activity shows that it is a copy.
    `is_node`: whether `zapfs node` runs the cluster, and so sets metadata_url itself.
    """

    def __init__(
        self, database: ClusterDatabase, other_gateways: Callable[[], OtherGateways | None], is_node: Callable[[], bool]
    ) -> None:
        self._is_node = is_node
        self._database = database
        self._other_gateways = other_gateways
        self._leases: dict[str, object] = {}
        self._is_copy = False
        self._has_passed = False

    def step(self) -> None:
        """Suspend or resume the use of the database by this process. Raises StoreError."""
        if self._has_passed or (others := self._other_gateways()) is None:
            return
        if others.has_same_address or not (others.serving or self._is_copy):
            self.end()
        elif others.serving:
            copy = f"{_COPY}. {_COMPARE_MEMBERS if self._is_node() else _CORRECT_URL}"
            self._database.suspend(WrongDatabase(copy) if self._is_copy else DatabaseUnverified(_UNVERIFIED))
            leases = self._database.activity()
            self._is_copy |= others.is_settled
            if any(self._leases.setdefault(name, leases.get(name)) != leases.get(name) for name in others.serving):
                self.end()

    def end(self) -> None:
        """Use the database from now on."""
        self._has_passed = True
        self._database.suspend(None)
