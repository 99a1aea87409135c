"""A pytest plugin that fails `make test` if tests leave file descriptors open. A login shell allows only 1,024.

Each descriptor is attributed to the test during which it appeared. The verdict comes after the last test of a process,
when all shared fixtures have been closed, so it does not depend on when a fixture, thread or pool closes its files.
"""

import gc
import os
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import ExitStack, suppress
from operator import methodcaller
from typing import Any
from unittest.mock import patch

import gevent
import pytest

from app.adapters.standby import locked_files
from app.runtime import crash_log
from tests.support.waiting import eventually

Descriptor = tuple[int, int, int]
"""The number, device and inode: a number alone is used again."""

_CLOSING_SECONDS = 15.0  # for threads that are still ending
_SHARED_MAX = 40  # sockets and pipes that last as long as the process: reserved ports, preloaded programs, clients
_openers: dict[Descriptor, str] = {}
"""The test that opened each descriptor; "" for those that the process had before its first test."""


def open_descriptors() -> set[Descriptor]:
    """Those of this process, without the standard streams, which pytest redirects."""
    found = set()
    for number in set(map(int, os.listdir("/proc/self/fd"))) - {0, 1, 2}:
        with suppress(OSError):  # that of the listing, or closed by another thread
            status = os.fstat(number)
            found.add((number, status.st_dev, status.st_ino))
    return found


def close_after_test(kind: type, close: Callable[[Any], object] = methodcaller("close")) -> Any:
    """An autouse fixture that closes each instance of a class that a test has created. For objects that stand for
    processes, which the tests leave running or kill."""

    @pytest.fixture(autouse=True)
    def fixture() -> Iterator[None]:
        begin = kind.__init__  # type: ignore[misc]
        with ExitStack() as instances:

            def record(instance: Any, *arguments: Any, **options: Any) -> None:
                begin(instance, *arguments, **options)
                instances.callback(close, instance)

            with patch.object(kind, "__init__", record):
                yield

    return fixture


def _attribute(test: str) -> None:
    current = {each: _openers.get(each, test) for each in open_descriptors()}
    _openers.clear()
    _openers.update(current)


def _is_file(target: str) -> bool:
    return target.startswith("/") and not target.startswith("/dev/shm/pym-")  # multiprocessing keeps its heap


def _leaks() -> Mapping[str, list[str]]:
    """The targets of the leaked descriptors, by test. Every file counts."""
    gevent.sleep(0)  # the event loop closes sockets
    locked_files.close_deleted()
    kept = locked_files.idle_descriptors() | set(crash_log._descriptors[-1:])  # by design, until the process ends
    leaks = defaultdict(list)
    for each in sorted(open_descriptors()):
        if (test := _openers.get(each, "the last test")) and each[0] not in kept:
            with suppress(FileNotFoundError):
                leaks[test].append(os.readlink(f"/proc/self/fd/{each[0]}"))
    files = {test: [each for each in targets if _is_file(each)] for test, targets in leaks.items()}
    others = sum(map(len, leaks.values())) - sum(map(len, files.values()))
    return leaks if others > _SHARED_MAX else {test: targets for test, targets in files.items() if targets}


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    try:
        return (yield)
    finally:
        _attribute(item.nodeid)


@pytest.fixture(scope="session", autouse=True)
def _no_leaked_descriptors(pytestconfig: pytest.Config) -> Iterator[None]:
    """The first fixture to be set up, and therefore the last to be closed."""
    gevent.get_hub()
    _attribute("")
    yield
    if pytestconfig.getoption("suite") != "quick":  # the other tests need root, and keep namespaces open
        return
    gc.unfreeze()  # a test that has frozen its own objects has frozen the garbage of earlier tests too
    gc.collect()
    eventually(lambda: not _leaks(), _CLOSING_SECONDS)
    if leaks := _leaks():
        lines = [f"{test}: {len(targets)}: {' '.join(targets[:12])}" for test, targets in leaks.items()]
        pytest.fail("these tests left file descriptors open:\n" + "\n".join(lines), pytrace=False)
