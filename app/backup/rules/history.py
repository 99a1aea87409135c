"""The note in which an installation records its backups at one destination. Field names are a stored format."""

import json
from collections.abc import Mapping
from typing import Final

HISTORY_NOTE: Final = "backup/to/"
"""Followed by a destination that was initialized. JSON: `complete_ms`, when the newest complete backup began;
`copied_ms`, the same for the newest one with all chunks; `same_disk`, 1 if it shared a disk with the server;
`data_ms`, the same as `copied_ms` for backups with object data; `writer`, CRC-32 of that backup's database id;
`gone`, 1 while the destination is empty or taken over; `doubted_ms`, a `complete_ms` whose backup may not exist;
`lost_ms`, a `complete_ms` whose backup was found to be missing or damaged; `missing_ms`, one whose backup the
destination lacks although it has older ones; `sequence`, of the backup of `copied_ms`; `tiered`, its objects that
were only in tiers; `locked_until_ms` and `lock_period_ms`, the earliest end of Object Lock there and the bucket's
default retention; `kept_backups`, how many backups are kept after mass deletions, and `kept_ms`, `kept_sequence` and
`kept_until_ms`, the oldest of them and until when it is kept (0: undecided), `kept_metadata_only`,
`kept_for_key` and `kept_damaged`."""


def decode_history(document: bytes) -> dict[str, int]:
    """Empty for a damaged note."""
    try:
        return dict(json.loads(document))
    except (ValueError, TypeError):
        return {}


def doubted(history: Mapping[str, int]) -> dict[str, int]:
    """The note in a restored database: its backup may have been pruned since. The next backup ends the doubt."""
    return {**history, "doubted_ms": history.get("complete_ms", 0)}


def is_lost(history: Mapping[str, int]) -> bool:
    """Whether the newest complete backup was found to be missing or damaged. The next complete backup ends this."""
    return bool(history.get("lost_ms")) and history["lost_ms"] == history.get("complete_ms")


def is_missing(history: Mapping[str, int]) -> bool:
    """Whether the destination was put back to a state before the newest complete backup. The next one ends this."""
    return bool(history.get("missing_ms")) and history["missing_ms"] == history.get("complete_ms")


def is_confirmed(history: Mapping[str, int]) -> bool:
    """Whether there is no doubt that the newest complete backup exists."""
    return not history.get("doubted_ms") or history["doubted_ms"] != history.get("complete_ms")
