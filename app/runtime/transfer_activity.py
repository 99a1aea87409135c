"""Reports moving bytes to the callers of a transfer, so that their time limits apply to silence and not to duration.

The listeners belong to the context of `contextvars`. Work in another greenlet or thread reaches them if it runs in a
copy of that context.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_listeners: Final = ContextVar[tuple[Callable[[], object], ...]]("transfer listeners", default=())


@contextmanager
def on_activity(listener: Callable[[], object]) -> Iterator[None]:
    """Call `listener` whenever a transfer inside the block has made progress. It must neither wait nor raise."""
    token = _listeners.set((*_listeners.get(), listener))
    try:
        yield
    finally:
        _listeners.reset(token)


def report_activity() -> None:
    """Some bytes were sent or received."""
    for listener in _listeners.get():
        listener()
