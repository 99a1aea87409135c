"""Numbers that a benchmark shares with the process that simulates a disk or a network."""

import contextlib
import multiprocessing
from collections.abc import Callable, Iterator


def shared_numbers(count: int) -> memoryview:
    """Floats that forked processes share. Each has one writer."""
    return memoryview(multiprocessing.RawArray("d", count)).cast("B").cast("d")


@contextlib.contextmanager
def in_background(serve: Callable[[], None]) -> Iterator[None]:
    """Run a function in a forked process until the context ends."""
    process = multiprocessing.get_context("fork").Process(target=serve, daemon=True)
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()
