"""Decides when a copy of the database is verified, so that the disks of an idle server can spin down.

Manual: docs/internals/standbys.md.
"""

import json
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from app.adapters.standby.page_scrub import POSITION_FILE, PageScrub
from app.core.daily_window import parse_window
from app.core.limits import SCRUB_PAGES_PER_SECOND
from app.operations.clock import now_ms
from app.operations.node.data_dir import tolerating_full_disk
from app.runtime.abandonment import stop_if_abandoned
from app.runtime.durable_files import write_volatile
from app.runtime.telemetry.tolerated import warn_on_error

ACTIVE_STEPS: Final = 5  # of a second each, after a change
_BURST_PAGES: Final = 32 * SCRUB_PAGES_PER_SECOND  # per step
_BURST_STEPS_MAX: Final = 1_800  # per day: 56 GiB
_LEARN_PAGES: Final = 16 * SCRUB_PAGES_PER_SECOND  # per step, until every page has a checksum
_ALL_PAGES: Final = 1 << 32
_SAVE_STEPS: Final = 60


class Activity:
    """Notices changes of files by their attributes, which the kernel has cached."""

    def __init__(self) -> None:
        self._seen: object = None
        self.steps_left = 0

    def step(self, paths: Iterable[Path], state: object = None) -> bool:
        """Whether the files or `state` have changed within the last ACTIVE_STEPS calls. True for the first call."""
        seen = [*map(_attributes, paths), state]
        self.steps_left = ACTIVE_STEPS if seen != self._seen else max(0, self.steps_left - 1)
        self._seen = seen
        return bool(self.steps_left)


def _attributes(path: Path) -> object:
    try:
        found = path.stat()
    except OSError as error:  # a change like any other, after which the caller accesses the file
        return error.errno
    return found.st_dev, found.st_ino, found.st_size, found.st_ctime_ns


class _Position(NamedTuple):
    """The progress of the scrub.

    `day`: of the last burst. `burst_pages`: what remains of it. `learned`: pages that were given a checksum.
    """

    day: int
    burst_pages: int = 0
    page: int = 0
    learned: int = 0
    verified_ms: int = 0


class ScrubSchedule:
    """Verifies one copy: slowly while it changes, and in one bounded burst a day. The position is kept beside it."""

    def __init__(self, database: Path, window: str) -> None:
        """Continue at the saved position. A burst begins with `window`, the setting `scrub_window`."""
        self._file = database.with_name(POSITION_FILE)
        self._burst_minute = parse_window(window).start
        self._position = _Position(self._today())
        with (
            warn_on_error("the scrub begins a new pass", OSError, ValueError, TypeError, path=str(self._file)),
            suppress(FileNotFoundError),
        ):
            self._position = _Position(*(abs(int(number)) for number in json.loads(self._file.read_bytes())))
        self._unsaved_steps = 0

    @property
    def verified_ms(self) -> int:
        """When the last pass ended; 0 before the first one."""
        return self._position.verified_ms

    def is_due(self) -> bool:
        """Whether `step` must be called although the copy has not changed."""
        position = self._position
        return position.day != self._today() or position.burst_pages > 0 or position.learned < _ALL_PAGES

    def step(self, scrub: PageScrub) -> list[int]:
        """One second's work; returns the damaged pages. Raises OSError, Corrupt."""
        day, burst, page, learned, verified_ms = self._position
        pages = scrub.pages()
        if day != self._today():
            day, burst = self._today(), min(len(pages), _BURST_STEPS_MAX * _BURST_PAGES)
        scrub.learn(pages[learned : learned + _LEARN_PAGES])
        learned = learned + _LEARN_PAGES if learned + _LEARN_PAGES < len(pages) and not scrub.is_known() else _ALL_PAGES
        step = pages[page : page + (_BURST_PAGES if burst else SCRUB_PAGES_PER_SECOND)]
        if damaged := scrub.damaged(pages[:1]) or scrub.damaged(
            step
        ):  # a replaced file nearly always differs in page 1
            return damaged
        scrub.learn(step)
        page += len(step)
        if page >= len(pages):
            page, verified_ms = 0, now_ms()
        self._position = _Position(day, max(0, min(burst, len(pages)) - len(step)), page, learned, verified_ms)
        self._unsaved_steps += 1
        if self._unsaved_steps >= _SAVE_STEPS:
            self.save()
        return []

    def save(self) -> None:
        """Write the position if it has changed. Raises OSError."""
        if self._unsaved_steps:
            stop_if_abandoned()
            self._unsaved_steps = 0
            with tolerating_full_disk():
                write_volatile(self._file, json.dumps(self._position))

    def _today(self) -> int:
        local = datetime.fromtimestamp(now_ms() / 1000).astimezone()
        return (local - timedelta(minutes=self._burst_minute)).toordinal()
