"""Recovers the devices of a node at the same time, before its processes start."""

import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, TypeVar

from app.adapters.storage.index_rebuild import Progress
from app.adapters.storage.recovery import RecoveryInterrupted
from app.core.errors import StoreError
from app.runtime.side_thread import SideThread

T = TypeVar("T")

_WAIT_S: Final = 10.0  # for all devices, before a node starts with enough of them
_REPORT_S: Final = 5.0
_FOREVER_S: Final = 1e9


def progress_lines(path: object, print_line: Callable[[str], object]) -> Progress:
    """Print the progress of one device every few seconds."""
    due_s = time.monotonic() + _REPORT_S

    def report(text: str) -> None:
        nonlocal due_s
        if time.monotonic() >= due_s:
            due_s = time.monotonic() + _REPORT_S
            print_line(f"{path}: {text}")

    return report


def recover_all(
    paths: Iterable[str], prepare: Callable[[str, Progress], T], enough: int, print_line: Callable[[str], object]
) -> dict[str, T | OSError | StoreError]:
    """The result or the error of `prepare` for each path.

    Once `enough` devices are ready, long recoveries of the others are interrupted. The running node resumes them.
    """
    ready: list[str] = []
    deadline_s = time.monotonic() + _WAIT_S

    def progress(path: str, report: Progress, text: str) -> None:
        if len(ready) >= enough and time.monotonic() >= deadline_s:
            print_line(f"{path}: {text}; continuing in the background")
            raise RecoveryInterrupted
        report(text)

    def run(path: str) -> T | OSError | StoreError:
        try:
            result = prepare(path, partial(progress, path, progress_lines(path, print_line)))
        except (OSError, StoreError) as error:
            return error
        ready.append(path)
        return result

    calls = {}
    for path in paths:
        thread = SideThread()
        calls[path] = thread.begin(run, path)
        thread.close()
    return {path: call.wait(_FOREVER_S) for path, call in calls.items()}
