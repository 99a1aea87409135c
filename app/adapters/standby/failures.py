"""Reports why a standby was dropped or could not be created: in the log, and in a file that the status reads.

Any process of a server can drop a standby. The file has the latest cause, until a standby is created or the server
starts.
"""

from pathlib import Path
from typing import Final

from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import write_volatile
from app.runtime.telemetry.tolerated import warn, warn_on_error

_FILE: Final = "run/standby-failure.txt"
_CHARS_MAX: Final = 500


def report_drop(directory: Path, standby: str, error: BaseException) -> None:
    """Log and record the error that ends a standby. `directory`: has the database."""
    warn("standby dropped", error, path=standby)
    record_failure(directory, f"the standby in {standby} was dropped: {error}")


def record_failure(directory: Path, text: str) -> None:
    """Replace the cause; "" removes it. A repeated cause is not written again, so that the disk can rest."""
    with warn_on_error("cause of a standby's failure not recorded", OSError, path=str(directory)):
        if text[:_CHARS_MAX] != last_failure(directory):
            stop_if_abandoned()
            write_volatile(directory / _FILE, text[:_CHARS_MAX])


def last_failure(directory: Path) -> str:
    """The latest cause, or "". Raises OSError."""
    try:
        return (directory / _FILE).read_text(errors="replace")
    except FileNotFoundError:
        return ""
