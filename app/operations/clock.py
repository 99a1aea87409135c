"""The real clock and source of IDs, which services and adapters receive as arguments."""

import os
import time
from typing import Final

from app.core.model import make_id
from app.services.context import ClockAndIds


def now_ms() -> int:
    """Milliseconds since the epoch, UTC."""
    return time.time_ns() // 1_000_000


def new_id() -> bytes:
    """16 bytes, time-ordered, unique."""
    return make_id(time.time_ns() // 1_000_000, os.urandom(10))


CLOCK_AND_IDS: Final = ClockAndIds(now_ms, new_id)
