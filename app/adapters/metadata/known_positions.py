"""The positions that one process knows its database to have reached. See verified.py."""

from collections.abc import Mapping

from app.core.cluster.database import DatabaseMark, listed_positions


class KnownPositions:
    """By partition. `checks`: counts the checks of any shard."""

    def __init__(self) -> None:
        self.checks = 0
        self._database_id = ""
        self._seen: dict[int, int] = {}  # at the last check, plus this process's changes since
        self._durable: dict[int, int] = {}  # the right database has these even after a crash

    def at_least(self, expected: DatabaseMark) -> DatabaseMark:
        """The higher of each expected and durable position."""
        others = {number: position for number, position in self._durable.items() if number}
        return expected.at_least(DatabaseMark(self._database_id, self._durable.get(0, 0), listed_positions(others)))

    def require(self, mark: DatabaseMark) -> None:
        """Take the positions of a mark as durable."""
        self._follow(mark.database_id)
        for partition, position in enumerate((mark.position, *mark.partitions[1:])):
            self._raise_durable(partition, position)

    def observe(self, database_id: str, positions: Mapping[int, int]) -> None:
        """Take the result of a check."""
        self._follow(database_id)
        for partition, position in positions.items():
            self._seen[partition] = max(position, self._durable.get(partition, 0))

    def seen(self, partition: int, era: DatabaseMark) -> DatabaseMark:
        """The position of a partition before a change. `era`: as last found on its shard."""
        floor = era.position if era.database_id == self._database_id else 0
        return DatabaseMark(self._database_id, max(floor, self._seen.get(partition, 0)))

    def add_changes(self, partition: int, changes: int, before: DatabaseMark, checks: int) -> None:
        """Count an acknowledged commit. `before` and `checks`: as they were when its transaction began."""
        if before.database_id != self._database_id:
            return
        if checks == self.checks:
            self._seen[partition] = max(before.position, self._seen.get(partition, 0)) + changes
            self._raise_durable(partition, self._seen[partition])
        else:  # the check may have seen this commit already, and later ones that are not durable
            self._raise_durable(partition, before.position + changes)

    def _raise_durable(self, partition: int, position: int) -> None:
        if position > self._durable.get(partition, 0):
            self._durable[partition] = position

    def _follow(self, database_id: str) -> None:
        if database_id != self._database_id:
            self._database_id = database_id
            self._seen = {}
            self._durable = {}
