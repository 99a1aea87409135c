"""Creates the local bucket of a migration, with the source's settings. A setting counts as absent only if the source
reports it as absent."""

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Final, NamedTuple

from app.core.errors import S3Error, Unavailable
from app.core.model import Bucket, Versioning
from app.core.policy.document import BUCKET_POLICY, check_bucket_policy, parse_policy
from app.core.policy.evaluation import is_public_policy
from app.core.policy.minio_buckets import original_document
from app.core.s3 import buckets
from app.core.s3.acl import (
    BLOCK_EVERYTHING,
    OBJECT_WRITER,
    ORIGINAL_POLICY_CONFIG,
    OWNERSHIP_CONFIG,
    POLICY_CONFIG,
    PUBLIC_ACCESS_BLOCK_CONFIG,
    ownership_document,
    parse_public_access_block,
    public_access_block_document,
)
from app.core.s3.compatibility import Extensions
from app.core.s3.encryption import ENCRYPTION_CONFIG, SSE_S3, default_encryption, default_encryption_document
from app.core.s3.migration import MovingBucket, SourceMarker, SourceVersion
from app.core.s3.migration_rules import RuleTranslation, error_text, translate_lifecycle, translate_notifications
from app.core.s3.object_lock import OBJECT_LOCK_CONFIG, OBJECT_LOCK_GRAMMAR
from app.core.s3.versions import MIGRATION_CONFIG, MINIO_IDS_CONFIG, SHARED_BY_MIGRATION, SHARED_CONFIG
from app.ports.remotes import RemoteRefusal, RemoteStore
from app.services.auth.principals import PrincipalTranslator
from app.services.bucket_migration.policy import policy_for_this_server
from app.services.bucket_migration.source import SourceBucket, SourceFault, SourceUnreachable
from app.services.bucket_migration.source_servers import MINIO, is_from
from app.services.s3.buckets import BucketDefaults

_VERSIONING: Final = "versioning"
_ABSENT_CODES: Final = ("NoSuchObjectLockConfiguration", "ObjectLockConfigurationNotFoundError")  # also with status 400
_QUOTA_BYTES_MAX: Final = 4096  # of MinIO's response


class _Setting(NamedTuple):
    """A bucket configuration to read from the source.

    `root`: how the document begins. `permission`: that reading it needs.
    """

    name: str
    operation: str
    root: str
    permission: str


_SETTINGS: Final = {
    _VERSIONING: _Setting("versioning", "get_bucket_versioning", "<VersioningConfiguration", "GetBucketVersioning"),
    OBJECT_LOCK_CONFIG: _Setting(
        "object lock", "get_object_lock_configuration", "<ObjectLockConfiguration", "GetBucketObjectLockConfiguration"
    ),
    ENCRYPTION_CONFIG: _Setting(
        "encryption", "get_bucket_encryption", "<ServerSideEncryptionConfiguration", "GetEncryptionConfiguration"
    ),
    POLICY_CONFIG: _Setting("policy", "get_bucket_policy", "{", "GetBucketPolicy"),
    PUBLIC_ACCESS_BLOCK_CONFIG: _Setting(
        "public access block",
        "get_public_access_block",
        "<PublicAccessBlockConfiguration",
        "GetBucketPublicAccessBlock",
    ),
    buckets.CORS.name: _Setting("CORS rules", "get_bucket_cors", "<CORSConfiguration", "GetBucketCORS"),
    buckets.TAGGING.name: _Setting("tags", "get_bucket_tagging", "<Tagging", "GetBucketTagging"),
    buckets.WEBSITE.name: _Setting("website", "get_bucket_website", "<WebsiteConfiguration", "GetBucketWebsite"),
    "lifecycle": _Setting(
        "lifecycle rules", "get_bucket_lifecycle_configuration", "<LifecycleConfiguration", "GetLifecycleConfiguration"
    ),
    "notification": _Setting(
        "notifications", "get_bucket_notification_configuration", "<NotificationConfiguration", "GetBucketNotification"
    ),
    "replication": _Setting(
        "replication rules", "get_bucket_replication", "<ReplicationConfiguration", "GetReplicationConfiguration"
    ),
    "logging": _Setting("access logging", "get_bucket_logging", "<BucketLoggingStatus", "GetBucketLogging"),
}
"""By the kind of the local configuration."""
SETTING_NAMES: Final = {kind: setting.name for kind, setting in _SETTINGS.items() if kind != _VERSIONING}
_PROTECTIVE: Final = (_VERSIONING, OBJECT_LOCK_CONFIG, ENCRYPTION_CONFIG, POLICY_CONFIG, PUBLIC_ACCESS_BLOCK_CONFIG)
_LEFT_OUT: Final = {"replication": "ReplicationConfiguration", "logging": "LoggingEnabled"}
"""Kind -> the field that the response has only if it is configured."""


class SettingUnreadable(Exception):
    """The source does not say whether a setting exists. `is_transient`: it may later."""

    def __init__(self, text: str, *, is_transient: bool = False) -> None:
        super().__init__(text)
        self.is_transient = is_transient


class AdoptionRules(NamedTuple):
    """What exists here. `is_class`: whether there is a storage class. `arns`: of notification targets."""

    defaults: BucketDefaults
    principals: PrincipalTranslator
    is_class: Callable[[str], bool]
    arns: Collection[str]
    extensions: Callable[[], Extensions] = lambda: Extensions.OFF


@dataclass(slots=True)
class AdoptedBucket:
    """How a bucket will be here. `remarks`: what cannot come along, and what is different.

    By kind of configuration: `at_source`: the source has it. `incomplete`: `configs` lacks some or all of it. `unread`:
    why the source did not return it. `blockers`: the remarks over which a migration must not start. `is_minio`,
    `quota_bytes`: of the source. `policy_text`: the source's policy before its translation."""

    name: str
    versioning: Versioning = Versioning.OFF
    object_lock: bool = False
    disordered: bool = False
    configs: dict[str, bytes] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)
    at_source: set[str] = field(default_factory=set)
    incomplete: set[str] = field(default_factory=set)
    unread: dict[str, str] = field(default_factory=dict)
    blockers: list[str] = field(default_factory=list)
    is_minio: bool = False
    quota_bytes: int = 0
    policy_text: bytes = b""

    def bucket(self, bucket_id: bytes, owner: str, moving: MovingBucket) -> Bucket:
        """The bucket to create."""
        unversioned = self.versioning is Versioning.OFF
        configs = {**self.configs, MIGRATION_CONFIG: moving.document(), SHARED_CONFIG: SHARED_BY_MIGRATION}
        return Bucket(
            bucket_id,
            self.name,
            owner,
            moving.begun_ms,
            versioning=Versioning.SUSPENDED if unversioned else self.versioning,
            object_lock=self.object_lock,
            configs=configs | ({MINIO_IDS_CONFIG: b"{}"} if moving.keeps_ids else {}),
        )


class BucketAdopter:
    """Asks a remote for the settings of its buckets. Raises Unavailable and RemoteRefusal."""

    def __init__(self, rules: AdoptionRules) -> None:
        self._rules = rules

    def adopt(self, remote: RemoteStore, name: str) -> AdoptedBucket:
        """A bucket of a remote as it will be here."""
        adopted = AdoptedBucket(name)
        self._defaults(adopted)
        self._adopt_versioning(remote, adopted)
        if lock := _ask(remote, adopted, OBJECT_LOCK_CONFIG):
            self._adopt_lock(adopted, lock)
        source = SourceBucket(remote, name, versioned=adopted.versioning is not Versioning.OFF)
        first = source.page(SourceMarker()).versions
        adopted.disordered = any(one.key > other.key for one, other in pairwise(first))
        _try_object(source, adopted, next((version for version in first if not version.marker), None))
        for kind in (buckets.CORS, buckets.TAGGING, buckets.WEBSITE):
            if response := _ask(remote, adopted, kind.name):
                self._keep(adopted, kind.name, _canonical(kind, response["Document"]))
        if encryption := _ask(remote, adopted, ENCRYPTION_CONFIG):
            self._keep(adopted, ENCRYPTION_CONFIG, lambda: self._encryption(adopted, encryption["Document"]))
        extensions = self._rules.extensions()
        if rules := _ask(remote, adopted, "lifecycle"):
            self._translate(
                adopted, "lifecycle", lambda: translate_lifecycle(rules["Document"], self._rules.is_class, extensions)
            )
        if events := _ask(remote, adopted, "notification"):
            self._translate(
                adopted,
                "notification",
                lambda: translate_notifications(events["Document"], self._rules.arns, extensions),
            )
        if policy := _ask(remote, adopted, POLICY_CONFIG):
            self._adopt_policy(remote, adopted, policy)
        for left_out, description in _LEFT_OUT.items():
            if _ask(remote, adopted, left_out).get(description):
                _leave_out(adopted, left_out, "skipped; configure it locally")
        if adopted.is_minio:
            _read_minio_quota(remote, adopted)
        return adopted

    def advise(self, adopted: Sequence[AdoptedBucket]) -> None:
        """For a dry run: remark once that applications written for MinIO may need the setting, if it is off."""
        first = next((each for each in adopted if each.is_minio), None)
        if first is not None and self._rules.extensions() is Extensions.OFF:
            first.remarks.append(
                "the source is MinIO; set minio_compatibility if applications rely on its default CORS, ACL headers, "
                "leading slashes, regions, ListBuckets, AssumeRole, webhook payload or mc watch"
            )

    def _adopt_versioning(self, remote: RemoteStore, adopted: AdoptedBucket) -> None:
        try:
            adopted.versioning, response = read_versioning(remote, adopted.name)
        except SettingUnreadable as error:
            _note_unread(adopted, _VERSIONING, error)
            return
        adopted.is_minio = is_from(response, MINIO)
        if any(element in response.get("Document", b"") for element in (b"<ExcludedPrefixes", b"<ExcludeFolders>true")):
            adopted.remarks.append(
                "versioning: the source excludes prefixes or folders; locally it applies to every key"
            )

    def _adopt_lock(self, adopted: AdoptedBucket, response: Mapping[str, Any]) -> None:
        if _is_lock_enabled(response):
            adopted.object_lock, adopted.versioning = True, Versioning.ENABLED
            self._keep(adopted, OBJECT_LOCK_CONFIG, lambda: OBJECT_LOCK_GRAMMAR.canonical(response["Document"]))
            if OBJECT_LOCK_CONFIG in adopted.incomplete:
                adopted.blockers.append(adopted.remarks[-1])

    def _adopt_policy(self, remote: RemoteStore, adopted: AdoptedBucket, policy: Mapping[str, Any]) -> None:
        self._keep(adopted, POLICY_CONFIG, lambda: self._policy(adopted, policy))
        if POLICY_CONFIG in adopted.incomplete and "deny" in policy["Policy"].lower():
            adopted.blockers.append(f"{adopted.remarks[-1]}; without it, requests that it denies would be allowed")
        document = adopted.configs.get(POLICY_CONFIG)
        if document is None or PUBLIC_ACCESS_BLOCK_CONFIG in adopted.configs:
            return
        if response := _ask(remote, adopted, PUBLIC_ACCESS_BLOCK_CONFIG):
            block = parse_public_access_block(response["Document"])
            if block.restrict:  # the source does not apply a public policy
                self._keep(adopted, PUBLIC_ACCESS_BLOCK_CONFIG, lambda: public_access_block_document(block))

    def _defaults(self, adopted: AdoptedBucket) -> None:
        """Those of a new bucket here."""
        defaults = self._rules.defaults
        if defaults.ownership != OBJECT_WRITER:
            adopted.configs[OWNERSHIP_CONFIG] = ownership_document(defaults.ownership)
        if defaults.blocks_public:
            adopted.configs[PUBLIC_ACCESS_BLOCK_CONFIG] = public_access_block_document(BLOCK_EVERYTHING)
        if defaults.encrypts:
            adopted.configs[ENCRYPTION_CONFIG] = default_encryption_document(SSE_S3)

    def _keep(self, adopted: AdoptedBucket, kind: str, make: Callable[[], bytes | None]) -> None:
        try:
            document = make()
        except S3Error as error:
            _leave_out(adopted, kind, f"skipped: {error_text(error)}")
            return
        if document:
            adopted.configs[kind] = document
            adopted.at_source.add(kind)

    def _translate(self, adopted: AdoptedBucket, kind: str, translate: Callable[[], RuleTranslation]) -> None:
        def make() -> bytes | None:
            document, changes, omissions = translate()
            adopted.remarks += [f"{SETTING_NAMES[kind]}: {change}" for change in changes]
            for omission in omissions:
                _leave_out(adopted, kind, omission)
            return document

        self._keep(adopted, kind, make)

    def _encryption(self, adopted: AdoptedBucket, document: bytes) -> bytes:
        with suppress(S3Error):
            stored = buckets.ENCRYPTION.grammar.canonical(document)
            if default_encryption(stored).scheme == SSE_S3:
                return stored
        adopted.remarks.append("encryption: the source's KMS keys are not available locally; new objects use SSE-S3")
        return default_encryption_document(SSE_S3)

    def _policy(self, adopted: AdoptedBucket, response: Mapping[str, Any]) -> bytes | None:
        text, losses = policy_for_this_server(response)
        adopted.remarks += [f"policy: {loss}" for loss in losses]
        if not text:
            return None
        policy = parse_policy(text, BUCKET_POLICY)
        check_bucket_policy(policy, adopted.name)
        document = self._rules.principals.names_to_ids(text).encode()
        with suppress(S3Error):  # then no client can have stored it either
            parse_policy(response["Policy"], BUCKET_POLICY)
            adopted.policy_text = self._rules.principals.names_to_ids(response["Policy"]).encode()
        if text != response["Policy"] and self._rules.extensions() is Extensions.ON:  # for `mc anonymous`
            adopted.configs[ORIGINAL_POLICY_CONFIG] = original_document(response["Policy"].encode(), document)
        if is_public_policy(policy):
            adopted.configs.pop(PUBLIC_ACCESS_BLOCK_CONFIG, None)
            adopted.remarks.append("policy: it allows public access, as at the source")
        return document


def _canonical(kind: buckets.ConfigKind, document: bytes) -> Callable[[], bytes | None]:
    def make() -> bytes | None:
        node = kind.grammar.parse(document)
        return None if kind.is_empty(node) else kind.grammar.write(node)

    return make


def read_versioning(remote: RemoteStore, bucket: str) -> tuple[Versioning, Mapping[str, Any]]:
    """The state and the response. Raises SettingUnreadable, RemoteRefusal, and SourceUnreachable: this is the first
    request for a bucket."""
    try:
        response = _read(remote, bucket, _VERSIONING)
    except SettingUnreadable as error:
        if error.is_transient:
            raise SourceUnreachable(str(error)) from error
        raise
    status = response.get("Status")
    if status not in (None, "", "Disabled", "Enabled", "Suspended"):
        raise SettingUnreadable(f"versioning: the source reports the unknown state {status}")
    return Versioning(status) if status in ("Enabled", "Suspended") else Versioning.OFF, response


def has_unread_versioning(remarks: Sequence[str]) -> bool:
    """Whether the stored remarks on a bucket include an error of `read_versioning`."""
    return any(line.startswith(("versioning: cannot be read", "versioning: the source reports")) for line in remarks)


def read_object_lock(remote: RemoteStore, bucket: str) -> bytes | None:
    """The configuration, None for a bucket without Object Lock. Raises SettingUnreadable, RemoteRefusal."""
    response = _read(remote, bucket, OBJECT_LOCK_CONFIG)
    return response["Document"] if _is_lock_enabled(response) else None


def _is_lock_enabled(response: Mapping[str, Any]) -> bool:
    return b">Enabled<" in response.get("Document", b"") or b"<Rule>" in response.get("Document", b"")


def _read(remote: RemoteStore, bucket: str, kind: str) -> Mapping[str, Any]:
    """The response for a setting; {} if the source says that it has none, or does not implement it. Raises
    SettingUnreadable, and RemoteRefusal if the bucket is not at this remote."""
    name, operation, root, permission = _SETTINGS[kind]
    try:
        response = remote.call(operation, Bucket=bucket)
    except Unavailable as error:
        raise SettingUnreadable(f"{name}: cannot be read: {error}", is_transient=True) from error
    except RemoteRefusal as refusal:
        if refusal.code == "NoSuchBucket" or is_redirect(refusal):
            raise
        is_named = refusal.is_missing_by_code and refusal.code != "NoSuchKey"
        is_absent = is_named or (refusal.is_missing and kind not in _PROTECTIVE)  # Garage has no code for absent rules
        if is_absent or refusal.is_unsupported or refusal.code in ("MethodNotAllowed", *_ABSENT_CODES):
            return {}
        advice = f"; grant the remote's access key s3:{permission}" if refusal.is_denied else ""
        advice += "; check that every proxy forwards the request to the source" if refusal.is_missing else ""
        raise SettingUnreadable(f"{name}: cannot be read: {refusal}{advice}") from refusal
    start = response["Document"].lstrip()[:512]
    if not start or b"<ListBucketResult" in start:  # some stores ignore a subresource that they do not know
        return {}
    if not (start.startswith(b"{") if root == "{" else root.encode() in start):
        raise SettingUnreadable(f"{name}: cannot be read: the response is not the requested document")
    return response


def is_redirect(refusal: RemoteRefusal) -> bool:
    """Whether the bucket is in another region than the remote's."""
    return refusal.status in (301, 307) or refusal.code == "AuthorizationHeaderMalformed"


def _ask(remote: RemoteStore, adopted: AdoptedBucket, kind: str) -> Mapping[str, Any]:
    """As `_read`; an unreadable setting is recorded in `adopted`."""
    try:
        return _read(remote, adopted.name, kind)
    except SettingUnreadable as error:
        _note_unread(adopted, kind, error)
        return {}


def _note_unread(adopted: AdoptedBucket, kind: str, error: SettingUnreadable) -> None:
    adopted.unread[kind] = str(error)
    adopted.remarks.append(str(error))
    if error.is_transient or kind in _PROTECTIVE:
        adopted.blockers.append(str(error))


def _leave_out(adopted: AdoptedBucket, kind: str, remark: str) -> None:
    adopted.at_source.add(kind)
    adopted.incomplete.add(kind)
    adopted.remarks.append(f"{SETTING_NAMES[kind]}: {remark}")


def _try_object(source: SourceBucket, adopted: AdoptedBucket, version: SourceVersion | None) -> None:
    """Find a missing permission for objects, their tags or their locks before the copies fail."""
    if version is None:
        return
    try:
        source.describe(version, source.head(version), locks=adopted.object_lock)
    except (SourceFault, SourceUnreachable) as error:
        adopted.remarks.append(f"objects: {version.key.decode('utf-8', 'replace')} cannot be copied now: {error}")


def _read_minio_quota(remote: RemoteStore, adopted: AdoptedBucket) -> None:
    """Quotas are not part of S3. MinIO reports them in its admin API, on the same port."""
    try:
        response = remote.open(Bucket="minio", Key="admin/v3/get-bucket-quota", Query=f"bucket={adopted.name}")
        with closing(response["Body"]) as body:
            quota = json.loads(body.read(_QUOTA_BYTES_MAX))
        adopted.quota_bytes = int(quota.get("size") or quota.get("quota") or 0)
    except (RemoteRefusal, Unavailable, ValueError, AttributeError) as error:
        if not (isinstance(error, RemoteRefusal) and error.is_missing):
            adopted.remarks.append(f"quota: not migrated, and cannot be read (needs admin:GetBucketQuota): {error}")
