"""Keeps a buffer or a descriptor until its last user has ended.

Its owner cannot always wait for that: it may be killed, or give up on a disk that hangs. So whoever hands the resource
to a thread or another greenlet takes a `hold` on it, and the owner's `end` releases it only after the last hold. For
greenlets of one thread.
"""

from collections.abc import Callable

Release = Callable[..., None]
"""Ends one hold. It is idempotent, never waits, and ignores its arguments, so that it can be any callback."""


class Lifetime:
    """Calls `release` once, when `end` has been called and no hold is left. `release` may run in the hub, so it must
    not wait."""

    __slots__ = ("_has_ended", "_holds", "_release")

    def __init__(self, release: Callable[[], object]) -> None:
        self._release: Callable[[], object] | None = release
        self._holds: set[object] = set()
        self._has_ended = False

    @property
    def is_held(self) -> bool:
        return bool(self._holds)

    def hold(self) -> Release:
        """Keep the resource until the result is called. Raises ValueError if it was released already."""
        if self._release is None:
            raise ValueError("the resource was already released")
        hold = object()
        self._holds.add(hold)

        def end_hold(*_: object) -> None:
            self._holds.discard(hold)
            self._release_if_unused()

        return end_hold

    def end(self) -> None:
        """The owner needs the resource no more. Idempotent."""
        self._has_ended = True
        self._release_if_unused()

    def _release_if_unused(self) -> None:
        if self._has_ended and not self._holds and self._release is not None:
            release, self._release = self._release, None
            release()
