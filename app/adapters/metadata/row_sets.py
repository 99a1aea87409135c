"""Statements that act on a set of rows by their keys, in the dialect that SQLite and MySQL share."""

from collections.abc import Collection, Iterable
from itertools import chain
from typing import Any, Final

from app.adapters.metadata.database import Result, SqlSession

_KEYS_MAX: Final = 512  # of one statement; SQLite before 3.32 accepts 999 values


def execute_for(db: SqlSession, statement: str, keys: Collection[bytes], *values: Any) -> list[Result]:
    """Run a statement for these keys, in their sort order. Reads no result, so it needs no round trip.

    `{keys}` stands for their list, and `values` for the marks before it. Lists are padded to a power of two,
    because statements are cached by their text. A statement that locks must name its index and read a column outside
    it, or MariaDB may scan the index and wait for unrelated rows. To delete a set, use `executemany`.
    """
    ordered = sorted(keys)
    results = []
    for start in range(0, len(ordered), _KEYS_MAX):
        some = ordered[start : start + _KEYS_MAX]
        size = 1 << (len(some) - 1).bit_length()
        text = statement.format(keys=", ".join("?" * size))
        results.append(db.execute(text, (*values, *some, *[some[-1]] * (size - len(some)))))
    return results


def rows_of(results: Iterable[Result]) -> list[Any]:
    """The rows of the results of `execute_for`."""
    return list(chain.from_iterable(result.fetchall() for result in results))
