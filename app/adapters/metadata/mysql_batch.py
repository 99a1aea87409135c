"""Runs several operations in one MySQL session, in step, so that they share statements and round trips.

Each operation runs unchanged in a coroutine until it needs a result. When all of them wait, their statements are merged
and sent. Manual: docs/internals/metadata.md, section "Group commit".
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from greenlet import getcurrent, greenlet

from app.adapters.metadata.database import SqlSession, Values
from app.adapters.metadata.mysql_merging import COUNTERS, NotBatchable, Share, Shares, execute_merged
from app.core.model import BucketId


class _Statement:
    """database.Result of a statement that an operation has issued. Reading it lets the other operations run."""

    __slots__ = ("_driver", "_read", "share", "text", "values")

    def __init__(self, text: str, values: Values, driver: greenlet) -> None:
        self.text, self.values = text, values
        self.share: Share | None = None
        self._driver = driver
        self._read = 0

    @property
    def rowcount(self) -> int:
        """See Result."""
        count = self._wait()[1]
        if count is None:
            raise NotBatchable("an operation needs a row count that the merged statement does not provide")
        return count

    def fetchone(self) -> Any:
        """See Result."""
        rows = self._wait()[0]
        self._read += 1
        return rows[self._read - 1] if self._read <= len(rows) else None

    def fetchall(self) -> list[Any]:
        """See Result."""
        return list(self)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fetchone, None)

    def _wait(self) -> Share:
        if self.share is None:
            self._driver.switch()
        if self.share is None:
            raise NotBatchable("an operation needs the result of a counter update")
        return self.share


class BatchMember:
    """One operation of a batch, and its database.SqlSession. It ends with a `result` or with a `refusal`."""

    def __init__(self, work: Callable[[SqlSession], Any], db: SqlSession) -> None:
        self.usage_slot = db.usage_slot
        self.partition = db.partition
        self.shard = db.shard
        self.result: Any = None
        self.refusal: Exception | None = None
        self.statements: deque[_Statement] = deque()
        self.counters: list[_Statement] = []
        self.keys: list[tuple[BucketId, bytes]] = []
        self.has_written = False
        self._driver = getcurrent()
        self._coroutine = greenlet(work)

    def execute(self, statement: str, values: Values = (), /) -> _Statement:
        """See SqlSession."""
        issued = _Statement(statement, values, self._driver)
        (self.counters if statement in COUNTERS else self.statements).append(issued)
        return issued

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]], /) -> None:
        """See SqlSession."""
        for row in rows:
            self.execute(statement, row)

    def lock_keys(self, bucket_id: BucketId, *keys: bytes) -> None:
        """See SqlSession."""
        self.keys += [(bucket_id, key) for key in keys]

    def require_shard(self) -> None:
        """See SqlSession."""
        raise NotBatchable("an operation needs a whole shard")

    def advance(self) -> bool:
        """Run the operation until it ends or needs a result. True in the latter case."""
        try:
            self.result = self._coroutine.switch(self)
        except NotBatchable:
            raise
        except Exception as refusal:
            if self.has_written:
                raise NotBatchable("an operation failed after it had changed rows") from refusal
            self.refusal = refusal
            self.statements.clear()
            self.counters.clear()
        return not self._coroutine.dead

    def cancel(self) -> None:
        """End the coroutine if it still waits."""
        if not self._coroutine.dead:
            self._coroutine.throw()


def run_in_step(db: SqlSession, operations: Sequence[Callable[[SqlSession], Any]]) -> list[BatchMember]:
    """Run operations of one bucket that change different rows. The caller commits. Raises NotBatchable."""
    waiting = members = [BatchMember(work, db) for work in operations]
    try:
        while waiting := [member for member in waiting if member.advance()]:
            for statements, shares in _issue(db, waiting):
                for statement, share in zip(statements, shares(), strict=True):
                    statement.share = share
    finally:
        for member in waiting:
            member.cancel()
    _issue(db, members)
    for text in COUNTERS:
        execute_merged(db, text, [each.values for member in members for each in member.counters if each.text == text])
    return members


def _issue(db: SqlSession, members: list[BatchMember]) -> list[tuple[list[_Statement], Shares]]:
    """Lock the members' keys and issue their statements, those of each member in order. Reads no result."""
    if keys := [each for member in members for each in member.keys]:
        (bucket_id,) = {bucket_id for bucket_id, _ in keys}
        db.lock_keys(bucket_id, *(key for _, key in keys))
    for member in members:
        member.keys.clear()
        member.has_written |= any(not each.text.startswith("SELECT") for each in member.statements)
    issued, queues = [], [member.statements for member in members]
    while queues := [queue for queue in queues if queue]:
        text = max(queues, key=len)[0].text
        statements = [queue.popleft() for queue in queues if queue[0].text == text]
        issued.append((statements, execute_merged(db, text, [each.values for each in statements])))
    return issued
