"""The rules that keep a job from doing harm that it was not asked for. A dry run and the job itself apply them to each
key, so no request has to scan a bucket. Manual: docs/reference/recovery.md#previews"""

from collections.abc import Iterable, Iterator

from app.core.errors import S3Error
from app.core.harm import EXPIRED, PUBLIC, UNENCRYPTED, UNRESTRICTED, Harm, consent_flag, summarize
from app.core.model import Bucket, Version
from app.core.s3 import acl
from app.core.s3.encryption import default_encryption_of
from app.core.s3.lifecycle import DAY_MS, LifecycleClock, LifecycleRule, enabled_rules
from app.core.s3.versions import CLOCK_SKEW_MS
from app.ports.metadata import MetadataStore, VersionCheck
from app.services.background.lifecycle_pass import CONFIG_KIND
from app.services.jobs.records import JobDefinition, KeySkipped


class HarmRefused(S3Error):
    """A key is left as it is, because the job does not allow one of `harms`."""

    def __init__(self, harms: tuple[Harm, ...], cause: str = "") -> None:
        refused = " and of the ".join(each.explanation for each in harms if not each.allowed)
        text = f"This is one of the {refused}{cause and f' ({cause})'}. To accept that, add {consent_flag(harms)}."
        super().__init__("PreconditionFailed", text)
        self.harms = harms


def require_allowed_harm(job: JobDefinition, harms: Iterable[Harm]) -> tuple[Harm, ...]:
    """The harms of one key, if the job allows them all. Raises HarmRefused."""
    found = summarize(harms, job.request.allow)
    if consent_flag(found):
        raise HarmRefused(found)
    return found


def lifecycle_rules(bucket: Bucket) -> tuple[LifecycleRule, ...]:
    """The enabled rules. Raises Corrupt."""
    return enabled_rules(bucket.configs[CONFIG_KIND]) if CONFIG_KIND in bucket.configs else ()


def expiry_harm(bucket: Bucket, version: Version, now_ms: int) -> Iterator[Harm]:
    """The harm if a lifecycle rule would undo making `version` current. An object on the last day of its normal
    lifetime is only reported."""
    is_on_schedule = [
        rule.expiration.days is not None and due_ms > now_ms
        for rule in lifecycle_rules(bucket)
        if rule.expiration is not None
        and rule.covers(version.key, version.size, version.attributes.tags)
        and (due_ms := rule.expiration.due_ms(LifecycleClock(), version.modified_ms)) <= now_ms + DAY_MS
    ]
    if is_on_schedule:
        yield Harm(
            EXPIRED, "objects that a lifecycle rule of the bucket expires within a day", allowed=all(is_on_schedule)
        )


def access_harm(bucket: Bucket, version: Version, replaced: Version | None) -> Iterator[Harm]:
    """The harm of making `version` current with its ACL. A deleted object is expected to return as it was."""
    grants = acl.effective_grants(bucket, version)
    if replaced is None:
        if acl.is_public_acl(grants):
            yield Harm(PUBLIC, "deleted objects that return with a public ACL", allowed=True)
    elif acl.is_public_acl(added := grants - acl.effective_grants(bucket, replaced)):
        yield Harm(PUBLIC, "objects that regain a public ACL")
    elif added:
        yield Harm(UNRESTRICTED, "objects that regain grants to other accounts")


def encryption_harm(bucket: Bucket, version: Version, replaced: Version | None) -> Iterator[Harm]:
    """The harm of writing `version` with its own encryption."""
    if version.attributes.encryption is not None:
        return
    if replaced is None:
        if default_encryption_of(bucket).scheme:
            yield Harm(UNENCRYPTED, "deleted objects that return in plaintext despite default encryption", allowed=True)
    elif replaced.attributes.encryption:
        yield Harm(UNENCRYPTED, "plaintext objects in place of encrypted ones")


def require_older(version: Version, job: JobDefinition, now_ms: int, subject: str = "The object") -> None:
    """Raises KeySkipped for a version that is dated after the job was submitted."""
    if job.created_ms < version.modified_ms <= now_ms + CLOCK_SKEW_MS:
        raise _written_later(subject)


def older_check(
    store: MetadataStore, job: JobDefinition, key: bytes, now_ms: int, subject: str = "The object"
) -> VersionCheck:
    """A check of the key's current object that raises KeySkipped unless it was committed before the job was submitted.
    The modification time cannot show that, because it is taken before the commit, by another clock."""
    bucket_id = bytes.fromhex(job.target_bucket_id or job.bucket_id)
    older = store.current_before(bucket_id, key, job.epoch) if job.epoch else None

    def check(found: Version | None) -> None:
        if found is not None:
            require_older(found, job, now_ms, subject)
            if job.epoch and not found.delete_marker:
                require_same_data(found, older, subject)

    return check


def require_same_data(found: Version, expected: Version | None, subject: str = "The object") -> None:
    """Raises KeySkipped after an overwrite or an append."""
    if expected is None or (found.ref_id, found.size) != (expected.ref_id, expected.size):
        raise _written_later(subject)


def _written_later(subject: str) -> KeySkipped:
    return KeySkipped(f"{subject} was written after the job was submitted.")
