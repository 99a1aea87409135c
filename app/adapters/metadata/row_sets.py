"""Statements that act on a set of rows by their keys, in the dialect that SQLite and MySQL share."""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from typing import Any, Final, TypeVar

from app.adapters.metadata.database import Result, SqlSession

T = TypeVar("T")

_KEYS_MAX: Final = 512  # of one statement; SQLite before 3.32 accepts 999 values


def execute_for(db: SqlSession, statement: str, keys: Collection[Any], *values: Any) -> list[Result]:
    """Run a statement for these keys, in their sort order. Reads no result, so it needs no round trip.

    `{keys}` stands for their list, and `values` for the marks before it. Lists are padded to a power of two,
    because statements are cached by their text. A statement that locks must name its index and read a column outside
    it, or MariaDB may scan the index and wait for unrelated rows. To delete a set, use `executemany`.
    """
    ordered = sorted(keys)
    results = []
    for start in range(0, len(ordered), _KEYS_MAX):
        some = padded(ordered[start : start + _KEYS_MAX])
        results.append(db.execute(statement.format(keys=", ".join("?" * len(some))), (*values, *some)))
    return results


def padded(items: Sequence[T]) -> list[T]:
    """The items, with the last one repeated until their number is a power of two."""
    size = 1 << (len(items) - 1).bit_length()
    return [*items, *[items[-1]] * (size - len(items))]


def rows_of(results: Iterable[Result]) -> list[Any]:
    """The rows of the results of `execute_for`."""
    return list(chain.from_iterable(result.fetchall() for result in results))
