"""Inventories: the configuration, CSV rows, and the manifest that lists an inventory's files.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/storage-inventory.html and storage-inventory-location.html there
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import quote

from app.core import limits
from app.core.errors import S3Error
from app.core.model import Bucket, Version, precise_iso_time
from app.core.s3.encryption import KMS_KEY_ID_HEADER, SSE_HEADER, SSE_KMS, SSE_S3, EncryptionRequest
from app.core.s3.versions import version_text
from app.core.s3.xml import Choice, Field, Grammar, Record, XmlNode, flag_leaf, text_leaf, word_leaf

CSV: Final = "CSV"


class InventoryConfig(NamedTuple):
    """An inventory configuration. `fields`: the optional columns, in order. `weekly`: else daily. `all_versions`:
    else only current ones. `encryption`: of the files; None for the destination's default."""

    inventory_id: str
    enabled: bool
    target: str
    prefix: str
    file_format: str
    filter_prefix: bytes
    all_versions: bool
    fields: tuple[str, ...]
    weekly: bool
    encryption: EncryptionRequest | None = None

    @property
    def schema(self) -> list[str]:
        """The columns of a row."""
        versions = ["VersionId", "IsLatest", "IsDeleteMarker"] if self.all_versions else []
        return ["Bucket", "Key", *versions, *self.fields]


class InventoryFile(NamedTuple):
    """A written CSV file. `digest`: its MD5 in hex."""

    key: str
    size: int
    digest: str


@lru_cache(limits.DOCUMENTS_PARSED_MAX)
def parse_inventory_config(document: bytes) -> InventoryConfig:
    """The configuration in a stored document. Raises Corrupt."""
    node = INVENTORY_GRAMMAR.parse_stored(document)
    destination = node.node("Destination")
    bucket = destination.node("S3BucketDestination") if destination else None
    key_filter, fields, schedule = node.node("Filter"), node.node("OptionalFields"), node.node("Schedule")
    return InventoryConfig(
        node.text("Id"),
        node.flag("IsEnabled"),
        (bucket.text("Bucket") if bucket else "").rpartition(":")[2],
        bucket.text("Prefix") if bucket else "",
        bucket.text("Format") if bucket else "",
        (key_filter.text("Prefix") if key_filter else "").encode(),
        node.text("IncludedObjectVersions") == "All",
        tuple(fields.texts("Field")) if fields else (),
        schedule is not None and schedule.text("Frequency") == "Weekly",
        _requested_encryption(bucket.node("Encryption") if bucket else None),
    )


def _requested_encryption(node: XmlNode | None) -> EncryptionRequest | None:
    if node is None or not node.items:
        return None
    kms = node.node("SSE-KMS")
    headers = {SSE_HEADER: SSE_S3} if kms is None else {SSE_HEADER: SSE_KMS, KMS_KEY_ID_HEADER: kms.text("KeyId")}
    return EncryptionRequest(headers)


def csv_row(bucket: Bucket, version: Version, latest: bool, config: InventoryConfig) -> bytes:
    """The line of a version. Every value is quoted, and keys are percent-encoded, as on S3."""
    values = [bucket.name, quote(version.key, safe="")]
    if config.all_versions:
        version_id = version_text(version)
        values += ["" if version_id == "null" else version_id, _flag(latest), _flag(version.delete_marker)]
    values += [("" if version.delete_marker else _COLUMNS[name](version)) for name in config.fields]
    return (",".join('"' + value.replace('"', '""') + '"' for value in values) + "\n").encode()


def _flag(value: bool) -> str:
    return "true" if value else "false"


def _lock_until(version: Version) -> str:
    until_ms = version.attributes.lock.until_ms
    return precise_iso_time(until_ms) if until_ms else ""


def _encryption(version: Version) -> str:
    encryption = version.attributes.encryption
    names = {"AES256": "SSE-S3", "aws:kms": "SSE-KMS", "aws:kms:dsse": "DSSE-KMS", "SSE-C": "SSE-C"}
    return "NOT-SSE" if encryption is None else names.get(encryption.scheme, encryption.scheme)


def _bucket_key(version: Version) -> str:
    encryption = version.attributes.encryption
    return "ENABLED" if encryption is not None and encryption.bucket_key else "DISABLED"


_COLUMNS: Final[Mapping[str, Callable[[Version], str]]] = {
    "Size": lambda version: str(version.size),
    "LastModifiedDate": lambda version: precise_iso_time(version.modified_ms),
    "StorageClass": lambda version: version.attributes.storage_class,
    "ETag": lambda version: version.etag,
    "IsMultipartUploaded": lambda version: _flag("-" in version.etag),
    "ReplicationStatus": lambda version: version.attributes.replication.status,
    "EncryptionStatus": _encryption,
    "ObjectLockRetainUntilDate": _lock_until,
    "ObjectLockMode": lambda version: version.attributes.lock.mode,
    "ObjectLockLegalHoldStatus": lambda version: "On" if version.attributes.lock.legal_hold else "Off",
    "IntelligentTieringAccessTier": lambda version: "",
    "BucketKeyStatus": _bucket_key,
    "ChecksumAlgorithm": lambda version: version.checksum.algorithm if version.checksum else "",
    "ObjectAccessControlList": lambda version: "",
    "ObjectOwner": lambda version: version.owner,
    "LifecycleExpirationDate": lambda version: "",
}


def folder(bucket: Bucket, config: InventoryConfig) -> str:
    """The prefix of all files of an inventory in its target bucket."""
    prefix = f"{config.prefix.rstrip('/')}/" if config.prefix else ""
    return f"{prefix}{bucket.name}/{config.inventory_id}"


def manifest_folder(bucket: Bucket, config: InventoryConfig, time_ms: int) -> str:
    """The prefix of the manifest of one run, named by the minute in which the run began."""
    moment = datetime.fromtimestamp(time_ms // 1000, UTC)
    return f"{folder(bucket, config)}/{moment:%Y-%m-%dT%H-%MZ}"


def manifest(bucket: Bucket, config: InventoryConfig, time_ms: int, files: Sequence[InventoryFile]) -> bytes:
    """The manifest.json of one run."""
    document = {
        "sourceBucket": bucket.name,
        "destinationBucket": f"arn:aws:s3:::{config.target}",
        "version": "2016-11-30",
        "creationTimestamp": str(time_ms),
        "fileFormat": CSV,
        "fileSchema": ", ".join(config.schema),
        "files": [{"key": file.key, "size": file.size, "MD5checksum": file.digest} for file in files],
    }
    return json.dumps(document, indent=1).encode()


# The inventory configuration.

FIELDS: Final = (
    "Size",
    "LastModifiedDate",
    "StorageClass",
    "ETag",
    "IsMultipartUploaded",
    "ReplicationStatus",
    "EncryptionStatus",
    "ObjectLockRetainUntilDate",
    "ObjectLockMode",
    "ObjectLockLegalHoldStatus",
    "IntelligentTieringAccessTier",
    "BucketKeyStatus",
    "ChecksumAlgorithm",
    "ObjectAccessControlList",
    "ObjectOwner",
    "LifecycleExpirationDate",
)
_ARN: Final = re.compile(r"arn:aws:s3:::[a-z0-9][a-z0-9._-]{1,61}[a-z0-9]")


def _bucket(found: str) -> str:
    found = found.strip()
    if not _ARN.fullmatch(found):
        raise S3Error("InvalidS3DestinationBucket", fields={"ArgumentName": "Bucket", "ArgumentValue": found[:100]})
    return found


def _format(found: str) -> str:
    found = word_leaf("CSV", "ORC", "Parquet")(found)
    if found != "CSV":
        raise S3Error("NotImplemented", "This server writes inventories only as CSV.")
    return found


_DESTINATION: Final = Record(
    Field(
        "S3BucketDestination",
        Record(
            Field("AccountId", text_leaf(1, 64)),
            Field("Bucket", _bucket, least=1),
            Field("Format", _format, least=1),
            Field("Prefix", text_leaf(0, 512)),
            Field(
                "Encryption",
                Record(
                    Field("SSE-KMS", Record(Field("KeyId", text_leaf(1, 2048), least=1))),
                    Field("SSE-S3", Record()),
                    choices=(Choice(("SSE-KMS", "SSE-S3")),),
                ),
            ),
        ),
        least=1,
    )
)
INVENTORY_GRAMMAR: Final = Grammar(
    "InventoryConfiguration",
    Record(
        Field("Destination", _DESTINATION, least=1),
        Field("IsEnabled", flag_leaf(), least=1),
        Field("Filter", Record(Field("Prefix", text_leaf(0, limits.KEY_BYTES_MAX), least=1))),
        Field("Id", text_leaf(1, 64), least=1),
        Field("IncludedObjectVersions", word_leaf("All", "Current"), least=1),
        Field("OptionalFields", Record(Field("Field", word_leaf(*FIELDS), most=len(FIELDS)))),
        Field("Schedule", Record(Field("Frequency", word_leaf("Daily", "Weekly"), least=1)), least=1),
    ),
)
