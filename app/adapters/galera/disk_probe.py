"""Detects a disk that hangs. MariaDB still responds to Galera then, so the other members would never exclude it."""

import os
import tempfile
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from app.runtime.telemetry.tolerated import warn_on_error

_INTERVAL_SECONDS: Final = 2.0


class DiskProbe:
    """Syncs an unnamed file in a directory periodically, in a thread of its own. Use it as a context manager."""

    def __init__(self, directory: Path, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._directory = directory
        self._began: float | None = None
        self._closed = threading.Event()

    def __enter__(self) -> "DiskProbe":
        threading.Thread(target=self._run, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closed.set()

    def blocked_seconds(self) -> float:
        """How long the current write has taken; 0 between writes."""
        began = self._began
        return 0.0 if began is None else self._monotonic() - began

    def _run(self) -> None:
        while not self._closed.wait(_INTERVAL_SECONDS):
            self._began = self._monotonic()
            with (
                warn_on_error("disk probe failed", OSError, path=str(self._directory)),
                tempfile.TemporaryFile(buffering=0, dir=self._directory) as file,  # also works without O_TMPFILE
            ):
                file.write(b"\0")
                os.fdatasync(file.fileno())
            self._began = None
