"""Names of snapshots, the bucket names under which S3 clients read them, and their schedules.

Manual: docs/reference/snapshots.md
"""

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final, NamedTuple

from app.core.durations import MINUTE_MS, duration_text
from app.core.errors import CommandRefused, Corrupt
from app.core.limits import BUCKET_NAME_BYTES_MAX
from app.core.model import Version
from app.core.snapshot_model import Snapshot

ALIAS_SUFFIX: Final = "-s3alias"
"""No bucket name ends with it; see app/core/s3/buckets.py."""
SCHEDULED_PREFIX: Final = "auto-"
SCHEDULES_CONFIG: Final = "snapshot-schedules"
"""The kind of the bucket configuration with the schedules. No S3 operation reads or writes it."""

NAME_CHARS_MAX: Final = 63
SCHEDULED_MAX: Final = 900  # that the schedules of one bucket keep; the rest is for restores and manual snapshots
SCHEDULES_MAX: Final = 10  # of one bucket
OVERDUE_MS: Final = 10 * MINUTE_MS  # longer than a restart or the takeover of the lease
_SEPARATOR: Final = "--"
_NAME: Final = re.compile(r"[a-z0-9]+(?:-[a-z0-9]+)*", re.ASCII)


def check_name(name: str) -> None:
    """Raises CommandRefused unless a user may give a snapshot this name."""
    if len(name) > NAME_CHARS_MAX or not _NAME.fullmatch(name):
        raise CommandRefused(
            "InvalidInput",
            f"A snapshot name has 1 to {NAME_CHARS_MAX} lower-case letters, digits and single inner hyphens, such as "
            "before-upgrade, because it becomes part of a bucket name.",
        )
    if name.startswith(SCHEDULED_PREFIX):
        text = f"Names that begin with {SCHEDULED_PREFIX} are reserved for schedules. Choose another name."
        raise CommandRefused("InvalidInput", text)


def alias_of(snapshot: Snapshot) -> str:
    """The bucket name of a snapshot: with its name if clients accept that length, otherwise with its id."""
    named = f"{snapshot.bucket}{_SEPARATOR}{snapshot.name}{ALIAS_SUFFIX}"
    return named if len(named) <= BUCKET_NAME_BYTES_MAX else snapshot.snapshot_id.hex() + ALIAS_SUFFIX


def split_alias(alias: str) -> tuple[str, str]:
    """(bucket, snapshot name), or ("", snapshot id). Only the bucket's name can contain the separator."""
    bucket, _, name = alias.removesuffix(ALIAS_SUFFIX).rpartition(_SEPARATOR)
    return bucket, name


def snapshot_arn(bucket: str, name: str) -> str:
    """The resource in policies. It is not an ARN of S3, so a statement on `arn:aws:s3:::*` does not cover it."""
    return f"arn:aws:zapfs:::buckets/{bucket}/snapshots/{name}"


def without_grants(version: Version) -> Version:
    """An object of a snapshot as it is authorized. Its ACL grants nothing, because it could never be revoked."""
    return version._replace(attributes=replace(version.attributes, acl="")) if version.attributes.acl else version


class Schedule(NamedTuple):
    """A snapshot in each interval of `every_ms`, counted from 1970 in UTC, that is deleted after `keep_ms`. `locked`:
    it cannot be deleted before that. `since_ms`: when the schedule was created."""

    every_ms: int
    keep_ms: int
    locked: bool = False
    since_ms: int = 0

    @property
    def prefix(self) -> str:
        """Of the names of its snapshots."""
        return f"{SCHEDULED_PREFIX}{duration_text(self.every_ms)}-"

    @property
    def kept(self) -> int:
        """The most snapshots that it has at a time."""
        return -(-self.keep_ms // self.every_ms) + 1

    def name_at(self, now_ms: int) -> str:
        """The name of this interval's snapshot. All nodes compute the same, so it is taken only once."""
        due = datetime.fromtimestamp((now_ms - now_ms % self.every_ms) // 1000, UTC)
        return f"{self.prefix}{due:%Y%m%d-%H%M}"

    def due_ms(self, last_ms: int) -> int:
        """When the snapshot after one taken at `last_ms` is due. `last_ms`: 0 if there is none."""
        return max(self.since_ms, last_ms - last_ms % self.every_ms + self.every_ms if last_ms else 0)


def check_schedules(schedules: Sequence[Schedule]) -> None:
    """Raises CommandRefused unless a bucket may have these schedules."""
    if any(each.keep_ms < each.every_ms for each in schedules):
        text = "keep is shorter than every, so the bucket would be without a snapshot at times. Increase keep."
        raise CommandRefused("InvalidInput", text)
    if len(schedules) > SCHEDULES_MAX:
        raise CommandRefused("LimitExceeded", f"A bucket has at most {SCHEDULES_MAX} schedules. Delete one first.")
    if (kept := sum(each.kept for each in schedules)) > SCHEDULED_MAX:
        raise CommandRefused(
            "LimitExceeded",
            f"The schedules of the bucket would keep {kept} snapshots, but the limit is {SCHEDULED_MAX}. Use a longer "
            "interval, or keep them for a shorter time.",
        )


def schedules_document(schedules: Sequence[Schedule]) -> bytes:
    """The stored form, by interval."""
    return json.dumps([each._asdict() for each in sorted(schedules)]).encode()


def stored_schedules(document: bytes | None) -> list[Schedule]:
    """The inverse of `schedules_document`; [] for None. Raises Corrupt."""
    try:
        found = [
            Schedule(int(each["every_ms"]), int(each["keep_ms"]), bool(each["locked"]), int(each["since_ms"]))
            for each in json.loads(b"[]" if document is None else document)
        ]
        if all(each.every_ms >= MINUTE_MS for each in found):
            return found
    except (ValueError, TypeError, KeyError):
        pass
    raise Corrupt("the snapshot schedules of the bucket cannot be read; set them again")
