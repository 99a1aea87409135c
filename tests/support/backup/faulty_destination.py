"""Makes every backup directory of this process lag, stall or fail, on a clock that the test advances."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partialmethod
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from gevent.lock import RLock

from app.backup.stores.files import DirectoryFiles
from app.core.errors import Unavailable
from app.operations import clock


class Killed(Unavailable):
    """The process is gone, so none of its later requests reaches the destination."""


@dataclass
class Fault:
    """Strikes one request: the first `method` whose path begins with `prefix`, after `skipped` others. `before` is
    called before it takes effect, and `after` before it returns. Both may raise."""

    method: str
    prefix: str
    before: Callable[[], object] = int
    after: Callable[[], object] = int
    skipped: int = 0
    has_struck: bool = False


def kill() -> None:
    raise Killed("killed")


def fail() -> None:
    raise Unavailable("input/output error")


class FaultyDestination:
    """The faults of one directory. `fault`: the next one. `lagging`: the folders whose listings stay as they were."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.fault: Fault | None = None
        self.lagging: dict[str, list[tuple[str, int]]] = {}
        self._root = root
        self._now_ns = 1_800_000_000 * 10**9
        self._killed: set[DirectoryFiles] = set()
        self._turns: dict[DirectoryFiles, Any] = defaultdict(RLock)  # as in the process that accesses a directory
        self._scan = DirectoryFiles.scan
        monkeypatch.setattr(clock, "time", SimpleNamespace(time_ns=lambda: self._now_ns))
        monkeypatch.setattr(DirectoryFiles, "scan", lambda files, folder: self._list(files, folder))
        for name in ("read", "write", "remove"):
            request = partialmethod(lambda *arguments: self._request(*arguments), name, getattr(DirectoryFiles, name))
            monkeypatch.setattr(DirectoryFiles, name, request)

    def wait(self, minutes: float) -> None:
        self._now_ns += round(minutes * 60e9)

    def lag(self, folder: str) -> None:
        files = DirectoryFiles(self._root, lambda function, *arguments: function(*arguments))
        self.lagging.setdefault(folder, list(self._scan(files, folder)))

    @contextmanager
    def consistent(self) -> Iterator[None]:
        lagging, self.lagging = self.lagging, {}
        try:
            yield
        finally:
            self.lagging = lagging

    def _list(self, files: DirectoryFiles, folder: str) -> Iterator[tuple[str, int]]:
        if files in self._killed:
            kill()
        return iter(self.lagging[folder]) if folder in self.lagging else self._scan(files, folder)

    def _request(self, files: DirectoryFiles, method: str, original: Any, path: str, *arguments: Any) -> Any:
        with self._turns[files]:
            if files in self._killed:
                kill()
            fault = self._due_fault(method, path) or Fault("", "")
            try:
                fault.before()
                try:
                    return original(files, path, *arguments)
                finally:
                    fault.after()
            except Killed:
                self._killed.add(files)
                raise

    def _due_fault(self, method: str, path: str) -> Fault | None:
        fault = self.fault
        if fault is None or fault.method != method or not path.startswith(fault.prefix):
            return None
        if fault.skipped:
            fault.skipped -= 1
            return None
        self.fault, fault.has_struck = None, True
        return fault
