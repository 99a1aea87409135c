"""Where server backups are stored, as an operator writes it."""

import posixpath
import re
from typing import Final, NamedTuple

from app.core.errors import CommandRefused

_BUCKET: Final = r"/(?P<bucket>[a-z0-9][a-z0-9.-]{1,61}[a-z0-9])(?P<prefix>/[A-Za-z0-9_./=+-]{0,200})?"
_URL: Final = re.compile(r"(?P<url>https?://[^/?#@\s]+)" + _BUCKET)
_REMOTE: Final = re.compile(r"remote:(?P<remote>[^/\s]+)" + _BUCKET)
_SCHEME: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:")
PROBE_PREFIX: Final = "zapfs-probe-"
"""Of files that are not contents of a destination: the heartbeat, and the one that tests where a bucket is."""
RETAINED_ADVICE: Final = (
    "the bucket is versioned, so it retains the data of deleted backups: add a lifecycle rule that expires "
    "noncurrent versions after at least 30 days, and their delete markers"
)
FIRST_BACKUP_STEP: Final = "wait for the scheduled backup; `zapfs backup status` shows its progress or its error"
WAITING: Final = "waiting for the destination"
"""Begins the status of a backup during an outage."""
INDEXING: Final = "the indexes of the backup are still being read"
"""The error of a request that should be repeated."""
FORMS: Final = "a directory, remote:NAME/BUCKET[/PREFIX] or http(s)://HOST[:PORT]/BUCKET[/PREFIX]"


class BackupDestination(NamedTuple):
    """Exactly one of `directory`, `remote` (its name) and `url` (scheme, host and port) is set. `prefix` is empty or
    ends with a slash. `as_of_ms`: a command reads a versioned bucket as it was then."""

    directory: str = ""
    remote: str = ""
    url: str = ""
    bucket: str = ""
    prefix: str = ""
    as_of_ms: int | None = None

    def __str__(self) -> str:
        return self.directory or f"{self.url or 'remote:' + self.remote}/{self.bucket}/{self.prefix}".rstrip("/")


def parse_destination(text: str, working_directory: str = "") -> BackupDestination:
    """Parse and normalize a destination. A relative path needs a `working_directory`. Raises ValueError."""
    if match := _URL.fullmatch(text) or _REMOTE.fullmatch(text):
        folders = [folder for folder in (match["prefix"] or "").split("/") if folder]
        if {".", ".."} & set(folders):
            raise ValueError("the prefix must not contain . or ..")
        prefix = "".join(f"{folder}/" for folder in folders)
        server = match.groupdict()
        return BackupDestination("", server.get("remote", ""), server.get("url", ""), match["bucket"], prefix)
    if not text or not text.isprintable() or _SCHEME.match(text):
        raise ValueError(f"must be {FORMS}; a bucket's name has 3 to 63 lower-case letters, digits, dots or hyphens")
    if not text.startswith("/") and not working_directory:
        raise ValueError("a directory must be an absolute path")
    return BackupDestination(directory="/" + posixpath.normpath(posixpath.join(working_directory, text)).lstrip("/"))


def requested_destination(text: str, scheduled: str) -> BackupDestination:
    """The destination of a request; "" for the `scheduled` one. Raises CommandRefused."""
    if not text and not scheduled:
        raise CommandRefused("InvalidInput", "Specify a destination, or set server_backup_to.")
    try:
        return parse_destination(text or scheduled)
    except ValueError as error:
        raise CommandRefused("InvalidInput", f"destination: {error}") from error


def destination_arn(destination: BackupDestination) -> str:
    """The resource in policies."""
    return f"arn:aws:zapfs:::server-backups/{str(destination).lstrip('/')}"
