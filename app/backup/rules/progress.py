"""The progress of a long operation."""

from collections.abc import Callable

from app.core.callbacks import do_nothing


class Progress:
    """The current phase, and its bytes done and in total (0 if unknown). `on_change` is called after each change; it
    may raise to stop the operation."""

    def __init__(self, on_change: Callable[["Progress"], object] = do_nothing) -> None:
        self.phase = "starting"
        self.done_bytes = 0
        self.total_bytes = 0
        self._on_change = on_change

    def begin(self, phase: str, total_bytes: int = 0) -> None:
        """Enter the next phase."""
        self.phase, self.done_bytes, self.total_bytes = phase, 0, total_bytes
        self._on_change(self)

    def advance(self, count: int) -> None:
        """Count bytes of the current phase."""
        self.done_bytes += count
        self._on_change(self)
