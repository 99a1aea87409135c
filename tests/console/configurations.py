"""Random bucket configurations, as arguments of boto3. S3 rejects some of them; the tests skip those."""

from datetime import UTC, datetime
from random import Random
from typing import Any

TEXTS = ("a", "logs/", "a=b", "a = b", " padded ", "Größe 人事", "x+y@z", "", "two\nlines", '<&">', "cr\rx", "tab\tx")
TAG_TEXTS = ("a", "b", "a=b", "a = b", "=", " padded ", "Größe 人事", "x+y@z:/", "two  spaces", "wide\u3000")
CLASSES = ("STANDARD_IA", "ONEZONE_IA")


def some(rng: Random, **choices: Any) -> dict[str, Any]:
    """About half of the fields, each with one of its choices."""
    return {name: rng.choice(values) for name, values in choices.items() if rng.random() < 0.5}


def tags(rng: Random) -> list[dict[str, str]]:
    keys = rng.sample(TAG_TEXTS, rng.randint(1, 2))
    return [{"Key": key, "Value": rng.choice((*TAG_TEXTS, "", ""))} for key in keys]


def encryption(rng: Random) -> dict[str, Any]:
    rule = some(rng, BucketKeyEnabled=(True, False), BlockedEncryptionTypes=[{"EncryptionType": ["SSE-C"]}])
    if algorithm := rng.choice(("", "AES256", "aws:kms", "aws:kms:dsse")):
        key = some(rng, KMSMasterKeyID=["alias/aws/s3"]) if "kms" in algorithm else {}
        rule["ApplyServerSideEncryptionByDefault"] = {"SSEAlgorithm": algorithm, **key}
    return {"ServerSideEncryptionConfiguration": {"Rules": [rule]}}


def cors(rng: Random) -> dict[str, Any]:
    rules = [
        {"AllowedOrigins": rng.sample(["*", "https://a.example", "http://*.b.example"], 2)}
        | {"AllowedMethods": rng.sample(["GET", "PUT", "HEAD", "DELETE", "POST"], 2)}
        | some(rng, ID=TEXTS, MaxAgeSeconds=(0, 60), AllowedHeaders=(["*"], ["a", " b"]), ExposeHeaders=[["ETag"]])
        for _ in range(rng.randint(1, 2))
    ]
    return {"CORSConfiguration": {"CORSRules": rules}}


def website(rng: Random) -> dict[str, Any]:
    if rng.random() < 0.4:
        target = {"HostName": rng.choice(("a.example", "a.example:8443"))} | some(rng, Protocol=("http", "https"))
        return {"WebsiteConfiguration": {"RedirectAllRequestsTo": target}}
    rule = {"Condition": {"KeyPrefixEquals": rng.choice(TEXTS)}, "Redirect": {"ReplaceKeyWith": "x"}}
    more = some(rng, ErrorDocument=[{"Key": text} for text in TEXTS], RoutingRules=[[rule]])
    return {"WebsiteConfiguration": {"IndexDocument": {"Suffix": rng.choice(("index.html", "a b", " i"))}, **more}}


def lifecycle(rng: Random) -> dict[str, Any]:
    conditions = some(rng, Prefix=TEXTS, ObjectSizeGreaterThan=(0, 1000, 1 << 20), ObjectSizeLessThan=[(1 << 40) + 1])
    conditions |= some(rng, Tags=[tags(rng)])
    plain = len(conditions) < 2 and "Tags" not in conditions
    rule = {"ID": rng.choice(("r", "r", "rule 人事", " r")), "Status": rng.choice(("Enabled", "Disabled"))}
    rule |= {"Filter": conditions if plain else {"And": conditions}} if rng.random() < 0.9 else {"Prefix": "old/"}
    date, markers = {"Date": datetime(2999, 1, 1, tzinfo=UTC)}, {"ExpiredObjectDeleteMarker": rng.random() < 0.5}
    kept = some(rng, NewerNoncurrentVersions=[3])
    rule |= some(
        rng,
        Expiration=({"Days": 400}, {"Days": 400}, date, markers),
        Transitions=[[{"Days": 30, "StorageClass": rng.choice(CLASSES)}], [date | {"StorageClass": CLASSES[0]}]],
        NoncurrentVersionExpiration=[{"NoncurrentDays": 400, **kept}],
        NoncurrentVersionTransitions=[[{"NoncurrentDays": 30, "StorageClass": CLASSES[0], **kept}]],
    )
    size = some(rng, TransitionDefaultMinimumObjectSize=["varies_by_storage_class"])
    return {"LifecycleConfiguration": {"Rules": [rule]}, **size}


def lock(rng: Random) -> dict[str, Any]:
    retention = {"Mode": rng.choice(("GOVERNANCE", "COMPLIANCE")), rng.choice(("Days", "Years")): rng.randint(1, 9)}
    rule = some(rng, Rule=[{"DefaultRetention": retention}])
    return {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled", **rule}}


def public(rng: Random) -> dict[str, Any]:
    names = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
    return {"PublicAccessBlockConfiguration": some(rng, **dict.fromkeys(names, (True, False)))}


def logging(rng: Random) -> dict[str, Any]:
    formats = ({"SimplePrefix": {}}, {"PartitionedPrefix": {"PartitionDateSource": "EventTime"}})
    target = {"TargetBucket": "forms-logs", "TargetPrefix": rng.choice(TEXTS)}
    return {"BucketLoggingStatus": {"LoggingEnabled": target | some(rng, TargetObjectKeyFormat=formats)}}


def ownership(rng: Random) -> dict[str, Any]:
    choice = rng.choice(("BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"))
    return {"OwnershipControls": {"Rules": [{"ObjectOwnership": choice}]}}


def versioning(rng: Random) -> dict[str, Any]:
    return {"VersioningConfiguration": {"Status": rng.choice(("Enabled", "Suspended"))}}


KINDS = {
    "encryption": ("bucket_encryption", encryption),
    "cors": ("bucket_cors", cors),
    "website": ("bucket_website", website),
    "lifecycle": ("bucket_lifecycle_configuration", lifecycle),
    "lock": ("object_lock_configuration", lock),
    "public": ("public_access_block", public),
    "logging": ("bucket_logging", logging),
    "ownership": ("bucket_ownership_controls", ownership),
    "versioning": ("bucket_versioning", versioning),
    "tags": ("bucket_tagging", lambda rng: {"Tagging": {"TagSet": tags(rng)}}),
}
"""Name of a form -> boto3's operation without get_ or put_, and the generator."""
