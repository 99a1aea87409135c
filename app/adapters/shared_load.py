"""The load of a node's workers, in a file of worker_columns.py.

Format: the first word is the limiting resource. The owner's words are the fields of Window and Overload; `busy_at_ms`;
the places of refused uploads, each a hash and a time; and then for all workers: each field of WorkerLoad, their
refusals, and their waiting requests of each other kind. A reader may see some fields before and some after a change,
which can delay or admit one more upload.
"""

from pathlib import Path
from typing import Final

from app.adapters.worker_columns import USED, WorkerColumns
from app.ports.admission import FIXED_LIMITS, NEW_UPLOAD, RESOURCES, Overload, Window, WorkerLoad

_RESOURCE: Final = 0
_PLACES: Final = 16_384
_KINDS: Final = (*FIXED_LIMITS, NEW_UPLOAD)
_NODE_WORDS: Final = len(Window._fields) + len(Overload._fields) + 1 + 2 * _PLACES


class MappedLoad:
    """app.ports.admission.SharedLoad. An observer, for which `is_worker` is False, must not publish a load."""

    def __init__(self, path: Path, columns: int, *, is_worker: bool = True) -> None:
        """As WorkerColumns."""
        words = _NODE_WORDS + (len(WorkerLoad._fields) + 1 + len(_KINDS)) * columns
        self._file = WorkerColumns(path, columns, words, is_worker=is_worker)
        self._words = self._file.words
        self._column = self._file.column or 0
        self._window = self._file.first
        self._overload = self._window + len(Window._fields)
        self._busy_at = self._overload + len(Overload._fields)
        self._places = self._busy_at + 1
        self._fields = [self._window + _NODE_WORDS + field * columns for field in range(len(WorkerLoad._fields))]
        self._times = self._fields[WorkerLoad._fields.index("at_ms")]
        self._loads = self._fields[WorkerLoad._fields.index("load")]
        self._waiting = self._fields[WorkerLoad._fields.index("waiting")]
        self._refusals = self._fields[-1] + columns
        self._kinds = {kind: self._refusals + number * columns for number, kind in enumerate(_KINDS, 1)}
        if is_worker:
            self.publish(WorkerLoad(0, 0))  # the previous owner of the column may have been killed
            for kind in _KINDS:
                self.set_waiting(kind, 0)

    def close(self) -> None:
        """See WorkerColumns."""
        self._file.close()

    @property
    def window(self) -> Window:
        """See SharedLoad."""
        return Window(self._words[self._window], self._words[self._window + 1])

    @window.setter
    def window(self, window: Window) -> None:
        self._words[self._window] = window.size
        self._words[self._window + 1] = window.full_at_ms

    @property
    def busy_at_ms(self) -> int:
        """See SharedLoad."""
        return self._words[self._busy_at]

    @busy_at_ms.setter
    def busy_at_ms(self, at_ms: int) -> None:
        self._words[self._busy_at] = at_ms

    @property
    def overload(self) -> Overload:
        """See SharedLoad."""
        return Overload(self._words[self._overload], self._words[self._overload + 1])

    @overload.setter
    def overload(self, overload: Overload) -> None:
        self._words[self._overload] = overload.since_ms
        self._words[self._overload + 1] = overload.until_ms

    @property
    def resource(self) -> str:
        """See SharedLoad."""
        return RESOURCES[self._words[_RESOURCE]]

    @resource.setter
    def resource(self, resource: str) -> None:
        self._words[_RESOURCE] = RESOURCES.index(resource)

    def set_load(self, at_ms: int, load: int) -> None:
        """See SharedLoad."""
        self._words[self._times + self._column] = at_ms
        self._words[self._loads + self._column] = load

    def keep_place(self, upload: int, since_ms: int) -> None:
        """See SharedLoad."""
        place = self._places + 2 * (upload % _PLACES)
        self._words[place] = upload
        self._words[place + 1] = since_ms

    def take_place(self, upload: int) -> int | None:
        """See SharedLoad."""
        place = self._places + 2 * (upload % _PLACES)
        if self._words[place] != upload:
            return None
        self._words[place] = 0
        return self._words[place + 1]

    def publish(self, own: WorkerLoad) -> None:
        """See SharedLoad."""
        for field, value in zip(self._fields, own, strict=True):
            self._words[field + self._column] = value

    def set_waiting(self, kind: str, count: int) -> None:
        """See SharedLoad."""
        self._words[self._kinds[kind] + self._column] = count

    def count_waiting(self, kind: str) -> int:
        """See SharedLoad."""
        return self._sum(self._kinds[kind])

    def count_refusal(self) -> None:
        """See SharedLoad."""
        self._words[self._refusals + self._column] += 1

    def refusals(self) -> int:
        """See SharedLoad."""
        return self._sum(self._refusals)

    def totals(self) -> tuple[int, int]:
        """See SharedLoad."""
        words = self._words
        used = words[USED]
        return sum(words[self._loads : self._loads + used]), sum(words[self._waiting : self._waiting + used])

    def others(self) -> list[WorkerLoad]:
        """See SharedLoad."""
        columns = [column for column in range(self._words[USED]) if column != self._file.column]
        return [WorkerLoad._make(self._words[field + column] for field in self._fields) for column in columns]

    def _sum(self, first: int) -> int:
        return sum(self._words[first : first + self._words[USED]])
