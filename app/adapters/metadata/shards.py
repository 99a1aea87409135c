"""Sends the operations of a partition to the shard that has it, and follows a changed list of shards.

Vitess finds the shard of a partition for each statement, so an outdated list cannot misdirect one. An operation that
relies on seeing a whole shard uses `SqlSession.require_shard`. Its error, like any other, has the shards listed again.
Manual: docs/internals/sharding.md.
"""

import re
from collections.abc import Callable, Sequence
from time import monotonic
from typing import Concatenate, Final, ParamSpec, Protocol, TypeVar

import gevent

from app.adapters.metadata.database import Database, ShardResults, SqlSession
from app.adapters.metadata.mysql_errors import ShardUnreachable, TopologyUnreachable
from app.core import limits
from app.core.errors import OutcomeUnknown, Overloaded, StoreError, Unavailable, WrongDatabase, result_or_error
from app.core.partitions import Shard
from app.runtime.telemetry.tolerated import warn_on_error

P = ParamSpec("P")
T = TypeVar("T")

_NAMED_SHARD: Final = re.compile(r"\bshard [0-9a-fA-F]*-")


class ShardDatabase(Protocol):
    """Runs operations on one shard, in one of its partitions. See database.Database."""

    def change(self, partition: int, operation: Callable[[SqlSession], T]) -> T: ...

    def read(self, partition: int, query: Callable[[SqlSession], T]) -> T: ...

    def close(self) -> None: ...


class _Link:
    """The connections to one shard. After it has failed for SQL_RETRY_SECONDS_MAX, only a probe waits for it, so that
    requests and background work for other shards are not held up."""

    def __init__(self, shard: Shard, database: ShardDatabase) -> None:
        self.database = database
        self._shard = shard
        self._succeeded_at = 0.0
        self._failing_since: float | None = None
        self._error = ""  # of the last attempt, while only probes are sent
        self._probe: gevent.Greenlet[..., None] | None = None
        self._probed_at = 0.0

    def succeeded(self) -> None:
        self._succeeded_at = monotonic()
        self._failing_since = None
        self._error = ""

    def failed(self, error: Unavailable, began: float) -> None:
        if self._failing_since is None:
            self._failing_since = max(began, self._succeeded_at)
        if monotonic() - self._failing_since >= limits.SQL_RETRY_SECONDS_MAX:
            self._error = str(error)

    def require_responding(self) -> None:
        if not self._error:
            return
        if not self._probe:  # also false when it has ended
            self._probe = gevent.spawn(self._send_probe)
            self._probed_at = monotonic()
        self._probe.join(max(0.0, self._probed_at + limits.SHARD_PROBE_WAIT_SECONDS - monotonic()))
        if self._error:
            raise Unavailable(self._error)

    def _send_probe(self) -> None:
        try:
            self.database.read(self._shard.first, lambda db: db.execute("SELECT 1 FROM lease LIMIT 1").fetchall())
        except StoreError as error:
            self._error = self._error and str(error)
        else:
            self.succeeded()


class ShardRouter:
    """database.Partitions. `open_shard` must not connect yet. `list_shards` raises StoreError."""

    def __init__(
        self,
        listed: Sequence[Shard],
        list_shards: Callable[[], Sequence[Shard]],
        open_shard: Callable[[Shard], ShardDatabase],
    ) -> None:
        self._list_shards = list_shards
        self._open_shard = open_shard
        self._links: dict[Shard, _Link] = {}
        self._by_partition: list[Shard] = []
        self._listing: gevent.Greenlet[..., None] | None = None
        self._listed_at = 0.0
        self._is_closed = False
        self.listed: tuple[Shard, ...] = ()
        self._adopt(tuple(listed))

    def shard_of(self, partition: int) -> Shard:
        """See Partitions."""
        return self._by_partition[partition]

    def database(self, partition: int) -> Database:
        """See Partitions."""
        return _PartitionDatabase(self, partition)

    def on_each(self, work: Callable[[Shard], T], within: range | None = None) -> ShardResults[T]:
        """See Partitions."""
        while True:
            listed = self.listed
            shards = [one for one in listed if within is None or (one.first < within.stop and within.start < one.end)]
            outcomes = _concurrently(work, shards)
            if listed is self.listed:  # otherwise a shard may have responded for only a part of its former partitions
                return ShardResults(dict(zip(shards, outcomes, strict=True)))

    def run(self, partition: int, work: Callable[[SqlSession], T], *, is_change: bool) -> T:
        """Run an operation on the shard of a partition. Waits while Vitess replaces the shard or its primary."""
        deadline = monotonic() + limits.SQL_RETRY_SECONDS_MAX
        while True:
            shard = self._by_partition[partition]
            try:
                return self._run_on(shard, partition, work, is_change)
            except Unavailable as error:
                if isinstance(error, OutcomeUnknown) or self._is_closed or not self._may_repeat(shard, error, deadline):
                    _name_shard(error, shard)
                    raise

    def close(self) -> None:
        """Finish running operations. Later calls raise Unavailable."""
        self._is_closed = True
        for link in list(self._links.values()):
            link.database.close()

    def _run_on(self, shard: Shard, partition: int, work: Callable[[SqlSession], T], is_change: bool) -> T:
        link = self._links[shard]
        link.require_responding()
        began = monotonic()
        try:
            result = (link.database.change if is_change else link.database.read)(partition, work)
        except (Overloaded, WrongDatabase, TopologyUnreachable):
            raise
        except Unavailable as error:
            if not shard.is_whole:
                link.failed(error, began)
            raise
        except StoreError:
            link.succeeded()
            raise
        link.succeeded()
        return result

    def _may_repeat(self, shard: Shard, error: Unavailable, deadline: float) -> bool:
        if not shard.name:
            return False
        self._refresh()
        if shard not in self._links:
            return True
        if not isinstance(error, ShardUnreachable) or monotonic() > deadline:
            return False
        gevent.sleep(limits.SHARD_RETRY_SECONDS)
        return True

    def _refresh(self) -> None:
        """Operations that fail together share one query. They wait briefly, since the topology service may hang."""
        if not self._listing and monotonic() - self._listed_at >= limits.SHARD_RETRY_SECONDS:
            self._listing = gevent.spawn(self._list)
        if self._listing:
            self._listing.join(limits.SHARD_PROBE_WAIT_SECONDS)

    def _list(self) -> None:
        with warn_on_error("shards not listed", StoreError):
            listed = tuple(self._list_shards())
            if listed != self.listed and not self._is_closed:
                self._adopt(listed)
        self._listed_at = monotonic()

    def _adopt(self, listed: tuple[Shard, ...]) -> None:
        for shard in self._links.keys() - set(listed):
            gevent.spawn(self._links[shard].database.close)
        self._links = {shard: self._links.get(shard) or _Link(shard, self._open_shard(shard)) for shard in listed}
        self._by_partition = [shard for shard in listed for _ in shard.partitions]
        self.listed = listed


def _name_shard(error: Unavailable, shard: Shard) -> None:
    """Unless the error names one already, which is another if an operation has called a second shard."""
    if not shard.is_whole and not _NAMED_SHARD.search(str(error)):
        error.args = (f"shard {shard.name}: {error}",)


def _concurrently(work: Callable[[Shard], T], shards: Sequence[Shard]) -> list[T | StoreError]:
    if len(shards) == 1:
        return [result_or_error(lambda: work(shards[0]))]
    started = [gevent.spawn(result_or_error, lambda shard=shard: work(shard)) for shard in shards]
    try:
        return [greenlet.get() for greenlet in started]
    finally:
        gevent.killall(started, block=False)


class _PartitionDatabase:
    """database.Database for the rows of one partition."""

    def __init__(self, router: ShardRouter, partition: int) -> None:
        self._router = router
        self._partition = partition

    def change(self, operation: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.change."""
        return self._router.run(self._partition, lambda db: operation(db, *args, **kwargs), is_change=True)

    def read(self, query: Callable[Concatenate[SqlSession, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """See Database.read."""
        return self._router.run(self._partition, lambda db: query(db, *args, **kwargs), is_change=False)

    change_aside = change  # other greenlets run during every round trip
    read_aside = read

    def change_stamp(self) -> int | None:
        """Unknown: only a VerifiedDatabase counts changes."""
        return None

    def shrink_step(self) -> int:
        """Does nothing: the server manages its own files."""
        return 0

    def close(self) -> None:
        """Close all shards."""
        self._router.close()
