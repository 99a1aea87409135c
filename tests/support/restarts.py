"""A store whose database restarts at a chosen moment, so that earlier reads cannot be confirmed."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from unittest.mock import patch

from app.core.errors import Unavailable


@contextmanager
def restarting_after(store: object, read: str, of: object = None) -> Iterator[None]:
    """The database restarts after each call of the method `read` of `of`, by default of the store."""
    restarts = 0
    original = getattr(of or store, read)

    def read_and_restart(*args: object, **options: object) -> object:
        nonlocal restarts
        try:
            return original(*args, **options)
        finally:
            restarts += 1

    def begin_reads(**_: bool) -> Callable[[], None]:
        before = restarts

        def confirm() -> None:
            if restarts != before:
                raise Unavailable("the database restarted")

        return confirm

    with patch.object(store, "begin_reads", begin_reads), patch.object(of or store, read, read_and_restart):
        yield
