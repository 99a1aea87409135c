"""Buckets: names, regions, the CreateBucket document, and the kinds of configurations that a bucket can have.

A plain kind is one document per bucket, stored in `Bucket.configs[kind.name]`. Of a named kind a bucket has up to
1,000 documents, each with an id of its own. A configuration becomes available by an entry at the end of this file.
"""

import re
from collections.abc import Callable, Collection, Mapping
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import S3Error
from app.core.model import Bucket, Versioning
from app.core.s3 import encryption, inventory, website
from app.core.s3 import headers as tag_rules
from app.core.s3.compatibility import setting_hint
from app.core.s3.control import ABAC_REFUSAL
from app.core.s3.xml import (
    Choice,
    Field,
    Grammar,
    Record,
    XmlNode,
    local_name,
    malformed_xml,
    number_leaf,
    parse_xml,
    text_leaf,
    word_leaf,
)
from app.core.snapshot_rules import ALIAS_SUFFIX

# Names and regions.

DEFAULT_REGION: Final = "us-east-1"
"""The region whose LocationConstraint S3 returns as empty."""

_ALIASES: Final = {"EU": "eu-west-1"}
"""Other names of regions. https://docs.aws.amazon.com/AmazonS3/latest/API/API_CreateBucketConfiguration.html"""

_LABEL: Final = "[a-z0-9](?:[a-z0-9-]*[a-z0-9])?"
_NAME: Final = re.compile(rf"{_LABEL}(?:\.{_LABEL})*", re.ASCII)
_ADDRESS: Final = re.compile(r"[0-9]{1,3}(?:\.[0-9]{1,3}){3}", re.ASCII)
_PREFIXES: Final = ("xn--", "sthree-", "amzn-s3-demo-")
_SUFFIXES: Final = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")


def check_bucket_name(name: str, *, reserved_on_aws: bool = False) -> None:
    """Raises InvalidBucketName unless a new bucket may have this name.

    `reserved_on_aws`: accept the names that only AWS reserves, as MinIO does.
    """
    fits = limits.BUCKET_NAME_BYTES_MIN <= len(name) <= limits.BUCKET_NAME_BYTES_MAX
    is_reserved = not reserved_on_aws and (name.startswith(_PREFIXES) or name.endswith(_SUFFIXES))
    if not fits or not _NAME.fullmatch(name) or _ADDRESS.fullmatch(name) or is_reserved or name.endswith(ALIAS_SUFFIX):
        raise S3Error("InvalidBucketName", fields={"BucketName": name})


def check_location(constraint: str, regions: Collection[str]) -> str:
    """The region to store with a new bucket, spelled as requested, because GetBucketLocation returns it; "" for the
    default.

    Raises InvalidLocationConstraint.
    """
    region = canonical_region(constraint)
    if region and region not in regions:
        hint = setting_hint("every region is accepted")
        message = f"The specified location constraint is not valid. Add it to the setting regions. {hint}"
        raise S3Error("InvalidLocationConstraint", message, fields={"LocationConstraint": constraint})
    return "" if region == DEFAULT_REGION else constraint


def canonical_region(text: str) -> str:
    """The region's own name for any name that S3 accepts."""
    return _ALIASES.get(text, text)


# The CreateBucketConfiguration document.

_ROOT: Final = "CreateBucketConfiguration"
_DIRECTORY_BUCKET_ELEMENTS: Final = ("Location", "Bucket")
_GRAMMAR: Final = Grammar(_ROOT, Record(Field("LocationConstraint", text_leaf()), Field("Tags", tag_rules.TAG_LIST)))


class CreateBucketOptions(NamedTuple):
    """The options in the body of CreateBucket. `location`: the LocationConstraint, "" without one."""

    location: str = ""
    tags: Mapping[str, str] = {}


def parse_create_bucket(document: bytes) -> CreateBucketOptions:
    """The options in a `<CreateBucketConfiguration>`. An empty body has none.

    Raises MalformedXML, InvalidTag, BadRequest (more than 50 tags), and NotImplemented for directory buckets.
    """
    if not document.strip():
        return CreateBucketOptions()
    for child in parse_xml(document, _ROOT):
        if local_name(child) in _DIRECTORY_BUCKET_ELEMENTS:
            raise S3Error("NotImplemented", "Directory buckets are not implemented by this server.")
    node = _GRAMMAR.parse(document)
    return CreateBucketOptions(node.text("LocationConstraint").strip(), tag_rules.parse_bucket_tags(node.node("Tags")))


# Request payment, acceleration, ABAC, analytics, metrics, intelligent tiering.

PAYMENT_GRAMMAR: Final = Grammar(
    "RequestPaymentConfiguration", Record(Field("Payer", word_leaf("Requester", "BucketOwner"), least=1))
)
PAYMENT_ABSENT: Final = PAYMENT_GRAMMAR.canonical(
    b"<RequestPaymentConfiguration><Payer>BucketOwner</Payer></RequestPaymentConfiguration>"
).decode()

ACCELERATE_GRAMMAR: Final = Grammar(
    "AccelerateConfiguration", Record(Field("Status", word_leaf("Enabled", "Suspended"), least=1))
)
ACCELERATE_ABSENT: Final = (
    Grammar("AccelerateConfiguration", Record()).canonical(b"<AccelerateConfiguration/>").decode()
)

ABAC_GRAMMAR: Final = Grammar("AbacStatus", Record(Field("Status", word_leaf("Enabled", "Disabled"), least=1)))
ABAC_ABSENT: Final = ABAC_GRAMMAR.canonical(b"<AbacStatus><Status>Disabled</Status></AbacStatus>").decode()


def check_accelerate(bucket: Bucket, node: XmlNode) -> None:
    """Raises InvalidRequest for a bucket with dots in its name, as S3 does."""
    if "." in bucket.name:
        message = "S3 Transfer Acceleration is not supported for buckets with periods (.) in their names"
        raise S3Error("InvalidRequest", message)


def is_abac_enabled(stored: bytes | None) -> bool:
    """Whether policies can use the bucket's tags, by its stored ABAC document. Raises Corrupt."""
    return stored is not None and ABAC_GRAMMAR.parse_stored(stored).text("Status") == "Enabled"


_TAGS_MAX: Final = limits.OBJECT_TAGS_MAX
_KEY_PREFIX: Final = text_leaf(0, limits.KEY_BYTES_MAX)
_ID: Final = text_leaf(1, limits.CONFIG_ID_CHARS_MAX)
_TAG: Final = Record(
    Field("Key", text_leaf(1, limits.TAG_KEY_CHARS_MAX), least=1),
    Field("Value", text_leaf(0, limits.TAG_VALUE_CHARS_MAX), least=1),
)


def _two_or_more(node: XmlNode) -> None:
    if len(node.items) < 2:
        raise malformed_xml("And needs two or more conditions")


def _filter(*more: Field) -> Record:
    """A Filter element: one condition, or several in And."""
    single = (Field("Prefix", _KEY_PREFIX), Field("Tag", _TAG), *more)
    joined = Record(Field("Prefix", _KEY_PREFIX), Field("Tag", _TAG, most=_TAGS_MAX), *more, rule=_two_or_more)
    names = ("And", *(field.name for field in single))
    return Record(*single, Field("And", joined), choices=(Choice(names),))


def _bucket_arn(found: str) -> str:
    if not found.startswith("arn:aws:s3:::") or not 3 <= len(found) - 13 <= limits.BUCKET_NAME_BYTES_MAX:
        raise ValueError("not the ARN of a bucket")
    return found


_EXPORT: Final = Record(
    Field("OutputSchemaVersion", word_leaf("V_1"), least=1),
    Field(
        "Destination",
        Record(
            Field(
                "S3BucketDestination",
                Record(
                    Field("Format", word_leaf("CSV"), least=1),
                    Field("BucketAccountId", text_leaf(12, 12)),
                    Field("Bucket", _bucket_arn, least=1),
                    Field("Prefix", _KEY_PREFIX),
                ),
                least=1,
            )
        ),
        least=1,
    ),
)
ANALYTICS_GRAMMAR: Final = Grammar(
    "AnalyticsConfiguration",
    Record(
        Field("Id", _ID, least=1),
        Field("Filter", _filter()),
        Field("StorageClassAnalysis", Record(Field("DataExport", _EXPORT)), least=1),
    ),
)

_ACCESS_POINT: Final = Field("AccessPointArn", text_leaf(1, 2048))
METRICS_GRAMMAR: Final = Grammar(
    "MetricsConfiguration", Record(Field("Id", _ID, least=1), Field("Filter", _filter(_ACCESS_POINT)))
)


_TIER_DAYS_MIN: Final = {"ARCHIVE_ACCESS": 90, "DEEP_ARCHIVE_ACCESS": 180}
_TIER_DAYS_MAX: Final = 730


def _check_tiering(node: XmlNode) -> None:
    days, least = node.number("Days") or 0, _TIER_DAYS_MIN[node.text("AccessTier")]
    if days < least:
        fields = {"ArgumentName": "Days", "ArgumentValue": str(days)}
        message = f"The number of days of {node.text('AccessTier')} must be at least {least}"
        raise S3Error("InvalidArgument", message, fields=fields)


def _check_tiers(root: XmlNode) -> None:
    tiers = [tiering.text("AccessTier") for tiering in root.nodes("Tiering")]
    if len(set(tiers)) < len(tiers):
        raise malformed_xml("an AccessTier is repeated")


TIERING_GRAMMAR: Final = Grammar(
    "IntelligentTieringConfiguration",
    Record(
        Field("Id", _ID, least=1),
        Field("Filter", _filter()),
        Field("Status", word_leaf("Enabled", "Disabled"), least=1),
        Field(
            "Tiering",
            Record(
                Field("AccessTier", word_leaf(*_TIER_DAYS_MIN), least=1),
                Field("Days", number_leaf(1, _TIER_DAYS_MAX), least=1),
                rule=_check_tiering,
            ),
            least=1,
            most=len(_TIER_DAYS_MIN),
        ),
        rule=_check_tiers,
    ),
)


# Replication configurations. replication.py has what the rules do.

_ROLE: Final = re.compile(r"arn:aws[a-z-]*:iam::\d{12}:role/[\w+=,.@/-]{1,512}", re.ASCII)
DESTINATION_ARN: Final = r"arn:aws[a-z-]*:s3:((?:[a-z0-9][a-z0-9-]{0,63})?)::([a-z0-9.-]{3,63})"
"""A bucket here, or `arn:aws:s3:REMOTE::BUCKET` at a remote."""
_PRIORITY_MAX: Final = 2**31 - 1
_MINUTES: Final = 15  # the only value that S3 allows


def _role(found: str) -> str:
    if not _ROLE.fullmatch(found):
        fields = {"ArgumentName": "Role", "ArgumentValue": found[:512]}
        raise S3Error(
            "InvalidArgument", "The role of a replication configuration must be the ARN of a role", fields=fields
        )
    return found


def _bucket(found: str) -> str:
    if not re.fullmatch(DESTINATION_ARN, found):
        raise S3Error(
            "InvalidArgument", "Invalid bucket ARN", fields={"ArgumentName": "Bucket", "ArgumentValue": found[:512]}
        )
    return found


def replication_destinations(root: XmlNode) -> tuple[str, ...]:
    """The names of the destination buckets here."""
    found = (rule.node("Destination") for rule in root.nodes("Rule"))
    arns = (destination.text("Bucket") for destination in found if destination is not None)
    return tuple(dict.fromkeys(arn.rpartition(":")[2] for arn in arns if ":s3:::" in arn))


def check_replication(bucket: Bucket, node: XmlNode) -> None:
    """Raises InvalidRequest unless the bucket's versioning is enabled."""
    if bucket.versioning is not Versioning.ENABLED:
        message = "Versioning must be 'Enabled' on the bucket to apply a replication configuration"
        raise S3Error("InvalidRequest", message)


def _check_replication_rule(rule: XmlNode) -> None:
    if "Filter" in rule and "Priority" not in rule:
        message = "Priority must be specified for this version of Cross Region Replication configuration schema"
        raise S3Error("InvalidRequest", message)
    destination = rule.node("Destination")
    if destination is not None and "AccessControlTranslation" in destination and "Account" not in destination:
        raise S3Error("InvalidRequest", "Destination account must be specified to translate the owner of replicas.")


def _check_replication_rules(root: XmlNode) -> None:
    for name in ("ID", "Priority"):
        found = [rule.text(name) for rule in root.nodes("Rule") if name in rule]
        if len(set(found)) < len(found):
            raise S3Error("InvalidRequest", f"Found duplicate {name.lower()} among the rules.")


def _switch(least: int = 1) -> Field:
    return Field("Status", word_leaf("Enabled", "Disabled"), least=least)


_PREFIX: Final = Field("Prefix", text_leaf(0, limits.KEY_BYTES_MAX))

_AND: Final = Record(
    _PREFIX, Field("Tag", _TAG, most=limits.OBJECT_TAGS_MAX), rule=_two_or_more, unimplemented=("Not",)
)
_TIME: Final = Record(Field("Minutes", number_leaf(_MINUTES, _MINUTES), least=1))
_DESTINATION: Final = Record(
    Field("Bucket", _bucket, least=1),
    Field("Account", text_leaf(12, 12)),
    Field("StorageClass", text_leaf(1, 64)),
    Field("AccessControlTranslation", Record(Field("Owner", word_leaf("Destination"), least=1))),
    Field(
        "EncryptionConfiguration",
        Record(Field("ReplicaKmsKeyID", text_leaf(1, 2048)), unimplemented=("UseSourceMultiRegionKey",)),
    ),
    Field("ReplicationTime", Record(_switch(), Field("Time", _TIME, least=1))),
    Field("Metrics", Record(_switch(), Field("EventThreshold", _TIME))),
)
_RULE: Final = Record(
    Field("ID", text_leaf(0, 255)),
    Field("Priority", number_leaf(0, _PRIORITY_MAX)),
    _PREFIX,
    Field(
        "Filter",
        Record(
            _PREFIX,
            Field("Tag", _TAG),
            Field("And", _AND),
            choices=(Choice(("Prefix", "Tag", "And"), least=0),),
            unimplemented=("Not",),
        ),
    ),
    _switch(),
    Field(
        "SourceSelectionCriteria",
        Record(Field("SseKmsEncryptedObjects", Record(_switch())), Field("ReplicaModifications", Record(_switch()))),
    ),
    Field("ExistingObjectReplication", Record(_switch())),
    Field("Destination", _DESTINATION, least=1),
    Field("DeleteMarkerReplication", Record(_switch(least=0))),
    choices=(Choice(("Prefix", "Filter"), least=0),),
    rule=_check_replication_rule,
)
REPLICATION_GRAMMAR: Final = Grammar(
    "ReplicationConfiguration",
    Record(
        Field("Role", _role, least=1),
        Field("Rule", _RULE, least=1, most=limits.REPLICATION_RULES_MAX),
        rule=_check_replication_rules,
    ),
    elements_max=limits.REPLICATION_RULES_MAX * 30,
)


# The kinds of configurations.


def _accept(bucket: Bucket, node: XmlNode) -> None:
    """The grammar has checked everything."""


def _no_buckets(node: XmlNode) -> tuple[str, ...]:
    return ()


def _never_empty(node: XmlNode) -> bool:
    return False


class ConfigKind(NamedTuple):
    """A configuration with one document per bucket.

    `reads`, `writes`: the permissions. `absent`: for a bucket without one, the error code, or the document to return
    (then it starts with "<"). `check`: called in the transaction that stores the document, with the bucket; pure,
    raises to refuse. `buckets`: other buckets named in the document, whose versioning must be enabled when it is
    stored. `is_empty`: whether the document is equivalent to none. `check_changeable`: as `check`, also for a deletion.
    """

    name: str
    grammar: Grammar
    reads: str
    writes: str
    absent: str
    check: Callable[[Bucket, XmlNode], None] = _accept
    buckets: Callable[[XmlNode], tuple[str, ...]] = _no_buckets
    is_empty: Callable[[XmlNode], bool] = _never_empty
    check_changeable: Callable[[Bucket], None] = lambda bucket: None


class NamedConfigKind(NamedTuple):
    """A configuration with several documents per bucket, by their element Id. `listed`: root element of the list."""

    name: str
    grammar: Grammar
    reads: str
    writes: str
    listed: str


def _check_tagging(bucket: Bucket, node: XmlNode) -> None:
    tag_rules.parse_bucket_tags(node.node("TagSet"))


def _refuse_under_abac(bucket: Bucket) -> None:
    """The tags control access then, so a permission that was given for labels must not change them.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/buckets-tagging-enable-abac.html
    """
    if is_abac_enabled(bucket.configs.get("abac")):
        raise S3Error("BadRequest", ABAC_REFUSAL)


def _is_untagged(node: XmlNode) -> bool:
    return not tag_rules.parse_bucket_tags(node.node("TagSet"))


ENCRYPTION: Final = ConfigKind(
    "encryption",
    encryption.ENCRYPTION_GRAMMAR,
    "s3:GetEncryptionConfiguration",
    "s3:PutEncryptionConfiguration",
    "ServerSideEncryptionConfigurationNotFoundError",
)
CORS: Final = ConfigKind(
    "cors", website.CORS_GRAMMAR, "s3:GetBucketCORS", "s3:PutBucketCORS", "NoSuchCORSConfiguration"
)
TAGGING: Final = ConfigKind(
    "tagging",
    tag_rules.TAGGING_GRAMMAR,
    "s3:GetBucketTagging",
    "s3:PutBucketTagging",
    "NoSuchTagSet",
    _check_tagging,
    is_empty=_is_untagged,
    check_changeable=_refuse_under_abac,
)
WEBSITE: Final = ConfigKind(
    "website", website.WEBSITE_GRAMMAR, "s3:GetBucketWebsite", "s3:PutBucketWebsite", "NoSuchWebsiteConfiguration"
)
REPLICATION: Final = ConfigKind(
    "replication",
    REPLICATION_GRAMMAR,
    "s3:GetReplicationConfiguration",
    "s3:PutReplicationConfiguration",
    "ReplicationConfigurationNotFoundError",
    check_replication,
    replication_destinations,
)
PAYMENT: Final = ConfigKind(
    "requestPayment", PAYMENT_GRAMMAR, "s3:GetBucketRequestPayment", "s3:PutBucketRequestPayment", PAYMENT_ABSENT
)
ACCELERATE: Final = ConfigKind(
    "accelerate",
    ACCELERATE_GRAMMAR,
    "s3:GetAccelerateConfiguration",
    "s3:PutAccelerateConfiguration",
    ACCELERATE_ABSENT,
    check_accelerate,
)
ABAC: Final = ConfigKind("abac", ABAC_GRAMMAR, "s3:GetBucketAbac", "s3:PutBucketAbac", ABAC_ABSENT)

ANALYTICS: Final = NamedConfigKind(
    "analytics",
    ANALYTICS_GRAMMAR,
    "s3:GetAnalyticsConfiguration",
    "s3:PutAnalyticsConfiguration",
    "ListBucketAnalyticsConfigurationResult",
)
METRICS: Final = NamedConfigKind(
    "metrics",
    METRICS_GRAMMAR,
    "s3:GetMetricsConfiguration",
    "s3:PutMetricsConfiguration",
    "ListMetricsConfigurationsResult",
)
INVENTORY: Final = NamedConfigKind(
    "inventory",
    inventory.INVENTORY_GRAMMAR,
    "s3:GetInventoryConfiguration",
    "s3:PutInventoryConfiguration",
    "ListInventoryConfigurationsResult",
)
TIERING: Final = NamedConfigKind(
    "intelligent-tiering",
    TIERING_GRAMMAR,
    "s3:GetIntelligentTieringConfiguration",
    "s3:PutIntelligentTieringConfiguration",
    "ListBucketIntelligentTieringConfigurationsOutput",
)
