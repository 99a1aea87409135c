"""When access keys were last used, in one file per node. The file is not durable: a power failure may lose the last
minute, or all of it."""

import fcntl
import json
import os
from collections.abc import Callable, Mapping
from pathlib import Path

from app.core.callbacks import do_nothing
from app.core.errors import Unavailable
from app.core.limits import KEY_USE_KEYS_MAX, KEY_USE_SECONDS


class KeyUse:
    """Notes the use of access keys by one process. Call `flush` every few seconds, and at its end."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._used_ms: dict[str, int] = {}
        self._first_use = False
        self._written_ms = 0
        self.on_queued: Callable[[], object] = do_nothing

    def note(self, access_key: str, now_ms: int) -> None:
        """A request was signed with this key, "" for none."""
        if access_key:
            is_new = access_key not in self._used_ms
            self._used_ms[access_key] = now_ms
            if is_new:
                self._first_use = True
                self.on_queued()

    def is_empty(self) -> bool:
        """Whether nothing has to be written at once."""
        return not self._first_use

    def flush(self, now_ms: int) -> None:
        """Write what was noted: at once for a key that this process had not seen, otherwise every KEY_USE_SECONDS.
        Raises Unavailable."""
        newest_ms = max(self._used_ms.values(), default=0)
        due = newest_ms > self._written_ms and now_ms - self._written_ms >= KEY_USE_SECONDS * 1000
        if not due and not self._first_use:
            return
        self._first_use, self._written_ms = False, now_ms
        try:
            _merge(self._path, self._used_ms)
        except OSError as error:
            raise Unavailable(f"{self._path}: {error.strerror}") from error
        if len(self._used_ms) > KEY_USE_KEYS_MAX:
            self._used_ms = {}


def read_key_use(path: Path) -> Mapping[str, int]:
    """Access key -> when it was last used at this node, in ms since the epoch."""
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH)
            return _parsed(file.read())
    except FileNotFoundError:
        return {}


def _merge(path: Path, used_ms: Mapping[str, int]) -> None:
    """Add to the file, which other processes change too. The keys used longest ago make room."""
    with os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        merged = _parsed(file.read())
        for access_key, at_ms in used_ms.items():
            merged[access_key] = max(at_ms, merged.get(access_key, 0))
        newest = sorted(merged.items(), key=lambda item: item[1])[-KEY_USE_KEYS_MAX:]
        file.seek(0)
        file.write(json.dumps(dict(newest), separators=(",", ":")).encode())
        file.truncate()


def _parsed(content: bytes) -> dict[str, int]:
    """Nothing for a file that a power loss cut off."""
    try:
        return dict(json.loads(content))
    except (ValueError, TypeError):
        return {}
