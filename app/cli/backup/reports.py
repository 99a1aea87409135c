"""Output that `zapfs backup` and `zapfs checkpoint` share."""

import math
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from app.backup.rules.progress import Progress
from app.cli.output import ProgressDisplay, format_size

CLUSTER_REFUSALS: Final = {
    "backup": "in a cluster, pass the --config or --endpoint of a gateway, or of a manager of release 0.5.0 or later",
    "checkpoint": "checkpoints are for `zapfs server` only. To back up a cluster, use `zapfs backup create`",
}
_TERMINAL_SECONDS: Final = 0.2  # between two updates of the progress bar
_LOG_SECONDS: Final = 5.0  # between two lines of progress in a file or pipe


@contextmanager
def shown_progress(what: str) -> Iterator[Progress]:
    """Progress that is shown on stderr."""
    display, interval_s = ProgressDisplay(what, sys.stderr), _TERMINAL_SECONDS if sys.stderr.isatty() else _LOG_SECONDS
    shown = "", -math.inf

    def show(progress: Progress) -> None:
        nonlocal shown
        if progress.phase != shown[0] or time.monotonic() - shown[1] >= interval_s:
            shown = progress.phase, time.monotonic()
            done, total = progress.done_bytes, progress.total_bytes
            sizes = f", {format_size(done)} of {format_size(total)}" if total else ""
            display.show(min(1.0, done / total) if total else 0.0, progress.phase + sizes)

    try:
        yield Progress(show)
    finally:
        display.close()


def object_lines(title: str, count: int, first: Sequence[str], file: Path | None) -> list[str]:
    """A heading with the count, the first objects, and where the whole list is."""
    more = [f"  and {count - len(first)} more"] if count > len(first) else []
    return [f"{title}: {count}", *(f"  {line}" for line in first), *more, *([f"  listed in {file}"] if file else [])]


def tier_lines(count: int) -> list[str]:
    """A warning about objects whose data is at a tier."""
    return [f"{count} objects have their data only in a tier; that data is not included or verified"] if count else []
