"""The stored form of a job: its definition, which never changes, and its status. Field names are a stored format."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final, NamedTuple, TypeVar

from app.core.errors import Corrupt, LaterRelease, S3Error
from app.core.harm import Harm
from app.core.snapshot_rules import snapshot_arn
from app.services.deferred.submitters import Submitter

QUEUE: Final = "jobs"
UNFINISHED: Final = b"u"
"""First byte of the task ids of unfinished jobs. They are the last in the queue."""

DELETE: Final = "delete"
DELETE_VERSIONS: Final = "delete-versions"
UNDELETE: Final = "undelete"
COPY: Final = "copy"
MOVE: Final = "move"
TAG: Final = "tag"
RESTORE: Final = "restore"
CLONE: Final = "clone"
BACKUP_RESTORE: Final = "backup-restore"
REPAIR: Final = "repair"
ALL_BUCKETS: Final = "*"
"""The bucket of a repair of all known losses."""

QUEUED: Final = "queued"
RUNNING: Final = "running"
SUCCEEDED: Final = "succeeded"
INCOMPLETE: Final = "incomplete"
FAILED: Final = "failed"
CANCELLED: Final = "cancelled"
SKIPPED: Final = "skipped"
"""With FAILED, the outcomes of a key that make a job incomplete."""
UNCHANGED: Final = "unchanged"
ABSENT: Final = "absent"
KEPT: Final = "kept"
UNCHECKED: Final = "unchecked"
VERIFIED: Final = "verified"
"""The outcome of a readable key that needs no restore. It is not counted."""
NO_CHANGE: Final = frozenset({ABSENT, SKIPPED, FAILED, UNCHANGED, KEPT, UNCHECKED})
"""The outcomes of a key that are no change."""

_FORMAT: Final = 1


class JobFailed(Exception):
    """The job cannot continue. The text is for its submitter."""


class KeySkipped(S3Error):
    """A key is left as it is, because it is not what the job expected. The message is for the submitter. As an S3Error
    from a check, it informs the writer that nothing was committed."""

    def __init__(self, message: str) -> None:
        super().__init__("PreconditionFailed", message)


class AlreadyDone(S3Error):
    """A key has the requested state already, as after an interrupted attempt."""

    def __init__(self) -> None:
        super().__init__("PreconditionFailed")


@dataclass(frozen=True, slots=True)
class JobRequest:
    """What a job does. It acts on `keys` and on every key that begins with one of `prefixes`.

    Deletions: `restorable` skips each key whose deletion would remove a version permanently. `keep_undo_ms`: take an
    undo snapshot that expires after this time.
    Copies: `to` replaces `base` at the start of each key. `overwrite`: existing objects are replaced. `defaults`:
    encryption, storage class, ACL and lock are those of `target_bucket` instead of the source's.
    Restores: from `snapshot`, or else to the time `at_ms`. `delete_newer`: keys that did not exist then are deleted.
    From the backup `backup` at `destination`: `versions` adds all missing versions, and `version_id` selects one.
    `rate`: keys per second, 0 for no limit. `filter`: the fields of a SearchFilter, which narrows the prefixes.
    `allow`: the accepted kinds of harm. It is always stored, so that releases without guards leave the job to others.
    """

    operation: str
    bucket: str
    keys: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    rate: int = 0
    target_bucket: str = ""
    base: str = ""
    to: str = ""
    overwrite: bool = False
    defaults: bool = False
    tags: Mapping[str, str] = field(default_factory=dict)
    remove_tags: tuple[str, ...] = ()
    snapshot: str = ""
    at_ms: int = 0
    delete_newer: bool = False
    dry_run: bool = False
    filter: Mapping[str, Any] = field(default_factory=dict)
    restorable: bool = False
    allow: tuple[str, ...] = ()
    keep_undo_ms: int = 0
    destination: str = ""
    backup: str = ""
    versions: bool = False
    version_id: str = ""


@dataclass(frozen=True, slots=True)
class JobDefinition:
    """A request, with the ids (hex) of what its names meant when it was submitted.
    `undo_snapshot`: taken before the first change. `epoch`: began at the submission in the bucket whose objects the
    job deletes or replaces, 0 for none. `new_owner`: of the bucket that a restore from a backup creates."""

    request: JobRequest
    submitter: Submitter
    created_ms: int
    bucket_id: str
    target_bucket_id: str = ""
    snapshot_id: str = ""
    undo_snapshot: str = ""
    undo_snapshot_id: str = ""
    epoch: int = 0
    new_owner: str = ""


class Position(NamedTuple):
    """Where a source of keys continues: at `key`, with its versions below `seq`, or all of them for 0.
    `BucketScans.oldest_first` and `ThenVerified` define negative numbers."""

    key: bytes = b""
    seq: int = 0


class KeyReport(NamedTuple):
    """The outcome of one key, and its reason if it was skipped or failed."""

    key: str
    outcome: str
    reason: str = ""


@dataclass(frozen=True, slots=True)
class JobStatus:
    """The progress of a job. It repeats what lists show of the definition, which can be large.

    `counted`: `total` is complete, and `position` belongs to the pass that changes objects. `counts`: keys by outcome.
    `problems`: the first keys that were skipped or failed. `changes`: the first changes of a dry run. `error`: why the
    job failed, or why it is waiting. `holder`, `claim`: the node that has the lease, and the number of that lease.
    `interrupted`: an attempt may have left unfinished uploads. `harm`: done or refused so far.
    `request`: from the definition, for the report of a single job; not stored.
    """

    job_id: str
    operation: str
    bucket: str
    account_id: str
    owner: str
    arn: str
    created_ms: int
    target_bucket: str = ""
    snapshot: str = ""
    undo_snapshot: str = ""
    dry_run: bool = False
    state: str = QUEUED
    finished_ms: int = 0
    counted: bool = False
    total: int = 0
    position: Position = Position()  # noqa: RUF009 -- immutable
    counts: Mapping[str, int] = field(default_factory=dict)
    problems: tuple[KeyReport, ...] = ()
    changes: tuple[KeyReport, ...] = ()
    error: str = ""
    cancelling: bool = False
    holder: str = ""
    claim: int = 0
    interrupted: bool = False
    harm: tuple[Harm, ...] = ()
    request: JobRequest | None = field(default=None, compare=False)

    @property
    def is_verifying(self) -> bool:
        """Whether a restore has made its changes, and reads the objects that needed none."""
        return self.operation == RESTORE and self.position.seq < 0 and not self.is_finished

    @property
    def is_finished(self) -> bool:
        """Whether the job will change nothing more."""
        return self.state not in (QUEUED, RUNNING)

    @property
    def problem_count(self) -> int:
        """Keys that were skipped or failed."""
        return self.counts.get(SKIPPED, 0) + self.counts.get(FAILED, 0)


@dataclass(slots=True)
class JobCounts:
    """What this process has done since it started, for the metrics. Not stored."""

    finished: int = 0
    unsuccessful: int = 0
    keys: int = 0
    problems: int = 0


def restore_arn(bucket: str, snapshot: str) -> str:
    """The resource of a restore or clone in policies."""
    return snapshot_arn(bucket, snapshot) if snapshot else f"arn:aws:zapfs:::buckets/{bucket}"


def encode_definition(definition: JobDefinition) -> bytes:
    """The stored document."""
    return json.dumps([_FORMAT, asdict(definition)], separators=(",", ":")).encode()


def decode_definition(document: bytes) -> JobDefinition:
    """Raises Corrupt; LaterRelease for fields that this release does not know."""
    values = _fields(document)
    request = {name: tuple(value) if isinstance(value, list) else value for name, value in values["request"].items()}
    nested = {"request": _build(JobRequest, request), "submitter": _build(Submitter, values["submitter"])}
    return _build(JobDefinition, values | nested)


def encode_status(status: JobStatus) -> bytes:
    """The stored document."""
    values = {name: getattr(status, name) for name in JobStatus.__slots__ if name != "request"}
    values["position"] = [status.position.key.hex(), status.position.seq]
    if harms := values.pop("harm"):  # release 0.3.0 can read a status without it
        values["harm"] = [each.to_json() for each in harms]
    return json.dumps([_FORMAT, values], separators=(",", ":")).encode()


def decode_status(document: bytes) -> JobStatus:
    """Raises as `decode_definition`."""
    values = _fields(document)
    try:
        key, seq = values["position"]
        reports = {name: tuple(KeyReport(*each) for each in values[name]) for name in ("problems", "changes")}
        values["harm"] = tuple(map(Harm.from_json, values.get("harm", ())))
        return _build(JobStatus, values | reports | {"position": Position(bytes.fromhex(key), seq)})
    except (KeyError, TypeError, ValueError):
        raise Corrupt("the status of a job cannot be parsed") from None


def _fields(document: bytes) -> dict[str, Any]:
    try:
        form, values = json.loads(document)
        fields = dict(values)
    except (ValueError, TypeError):
        raise Corrupt("the record of a job cannot be parsed") from None
    if form != _FORMAT:
        raise LaterRelease(f"a job has format {form}; this release reads format {_FORMAT}")
    return fields


_Record = TypeVar("_Record")


def _build(kind: type[_Record], values: Mapping[str, Any]) -> _Record:
    try:
        return kind(**values)
    except TypeError:
        raise LaterRelease("a job has options that this release does not know") from None
