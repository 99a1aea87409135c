"""Lets the committer run an operation whose checks and events are functions in a worker.

These functions are pure, and take one version. The worker rehearses the operation without its writes, and sends each
result together with the whole version that it was computed for. The committer uses a result only for an equal version.
A wrong rehearsal can therefore only cause `NotRehearsed`, never a wrong decision.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from app.adapters.metadata.database import Database, Result, SqlSession, Values
from app.core.callbacks import do_nothing
from app.core.model import BucketId, Version
from app.core.partitions import UNSHARDED
from app.ports.metadata import Append, Commit, Completion, DeleteCurrent, DeleteVersion

_VersionFunction = Callable[[Version | None], object]

_FUNCTION_FIELDS: Final[dict[type, tuple[str, ...]]] = {
    Commit: ("check", "replaced_check", "announce"),
    Completion: ("check", "replaced_check", "announce", "deleted_check"),
    Append: ("grow", "announce"),
    DeleteCurrent: ("check", "replaced_check", "announce"),
    DeleteVersion: ("check", "announce"),
}


class NotRehearsed(Exception):
    """The transaction found a version that the rehearsal did not. The operation is undone."""


class RecordedRefusal(Exception):
    """The worker's function raised for this version. The argument is the position in `WriteRehearsal.refusals`."""


class RecordedCall(NamedTuple):
    """One call of a function."""

    version: Version | None
    result: object
    refusal: int | None  # see RecordedRefusal; None if the function returned


@dataclass(frozen=True, slots=True)
class RecordedFunction:
    """Stands in for a function in the committer."""

    calls: list[RecordedCall]

    def __call__(self, version: Version | None) -> object:
        """Raises RecordedRefusal, NotRehearsed."""
        for call in self.calls:
            if call.version == version:
                if call.refusal is not None:
                    raise RecordedRefusal(call.refusal)
                return call.result
        raise NotRehearsed


class WriteRehearsal:
    """Runs an operation without its writes, and records the calls of its functions.

    `arguments`: those of the operation, with a RecordedFunction for each function. `refusals`: what they raised.
    """

    def __init__(self, database: Database, operation: Callable[..., object], arguments: Sequence[object]) -> None:
        self.refusals: list[Exception] = []
        self._functions: list[RecordedFunction] = []
        recording = [_without_chunks(_map_functions(argument, self._record)) for argument in arguments]
        if not self._functions:
            self.arguments = list(arguments)
            return
        with suppress(Exception):  # only the transaction decides the outcome
            database.read(lambda db: operation(_SessionWithoutWrites(db), *recording))
        functions = iter(self._functions)
        self.arguments = [_map_functions(argument, lambda _: next(functions)) for argument in arguments]

    def _record(self, function: _VersionFunction) -> _VersionFunction:
        self._functions.append(RecordedFunction([]))
        return partial(self._call, function, self._functions[-1].calls)

    def _call(self, function: _VersionFunction, calls: list[RecordedCall], version: Version | None) -> object:
        try:
            result = function(version)
        except Exception as refusal:
            calls.append(RecordedCall(version, None, len(self.refusals)))
            self.refusals.append(refusal)
            raise
        calls.append(RecordedCall(version, result, None))
        return result


def has_functions(arguments: Sequence[object]) -> bool:
    """Whether an operation with these arguments needs a rehearsal."""
    return any(_map_functions(argument, lambda _: do_nothing) is not argument for argument in arguments)


def _map_functions(argument: Any, convert: Callable[[_VersionFunction], _VersionFunction]) -> Any:
    """The argument with each of its functions converted, always in the same order."""
    if callable(argument):
        return convert(argument)
    changes: dict[str, object] = {
        name: convert(function)
        for name in _FUNCTION_FIELDS.get(type(argument), ())
        if (function := getattr(argument, name)) is not None
    }
    if isinstance(argument, Commit) and argument.moved_from is not None:
        key, check = argument.moved_from
        changes["moved_from"] = key, None if check is None else convert(check)
    return argument._replace(**changes) if changes else argument


def _without_chunks(argument: object) -> object:
    """No function depends on the chunks, and their statements would read what the rehearsal has not written."""
    if isinstance(argument, Commit | Append) and argument.content.chunks:
        return argument._replace(content=argument.content._replace(chunks=()))
    return argument


class _DiscardedWrite:
    """database.Result of a statement that was not run."""

    rowcount = 1

    def fetchone(self) -> None:
        return None

    def fetchall(self) -> list[Any]:
        return []

    def __iter__(self) -> Iterator[Any]:
        return iter(())


class _SessionWithoutWrites:
    """database.SqlSession that runs only queries."""

    usage_slot = 0
    partition = 0
    shard = UNSHARDED

    def __init__(self, reader: SqlSession) -> None:
        self._reader = reader

    def execute(self, statement: str, values: Values = (), /) -> Result:
        return self._reader.execute(statement, values) if statement.startswith("SELECT") else _DiscardedWrite()

    def executemany(self, statement: str, rows: Iterable[Sequence[Any]], /) -> None:
        """Does nothing: these are writes."""

    def require_shard(self) -> None:
        """Does nothing: there are no shards."""

    def lock_keys(self, bucket_id: BucketId, *keys: bytes) -> None:
        """Does nothing: the transaction compares the versions."""
