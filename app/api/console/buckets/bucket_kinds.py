"""Defines how each bucket setting with a form is read, summarized and saved.

Form values are keyed by field name. S3 configurations are the dicts that boto3 uses.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from botocore.exceptions import ClientError

from app.api.console import formats
from app.api.console.buckets import lifecycle_rules
from app.api.console.buckets.bucket_fields import (
    CHECK,
    CHECKS,
    CHOICE,
    LINES,
    NUMBER,
    SIZE,
    FormField,
    Values,
    WrongField,
    fit_lines,
    parse_number,
    parse_pairs,
    written_pairs,
)
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.texts import say
from app.core.s3 import control

_ABSENT: Final = frozenset(
    {
        "ServerSideEncryptionConfigurationNotFoundError",
        "NoSuchCORSConfiguration",
        "NoSuchTagSet",
        "NoSuchWebsiteConfiguration",
        "NoSuchLifecycleConfiguration",
        "NoSuchBucketPolicy",
        "NoSuchPublicAccessBlockConfiguration",
        "OwnershipControlsNotFoundError",
        "ObjectLockConfigurationNotFoundError",
        "ReplicationConfigurationNotFoundError",
    }
)


@dataclass(frozen=True, slots=True)
class BucketSetting:
    """A bucket setting that the console can show and edit.

    `name`: its texts are buckets.<name>. `stored`: its configuration's name in GET /v1/buckets/NAME, "" if it is
    always there. `read(console, bucket)`: S3's document. `values(document)`: of the fields; of {} the defaults.
    `sentence(document)`: how the bucket is set. `save(console, bucket, values)`. `entries(document)`: (id, sentence) of
    what the form adds to, and `remove(console, bucket, id)`. `new`: a new bucket's form has it too. `subresource`: of
    S3, for the editor of the document. `fits(document)`: false if the fields cannot represent it; a form that would
    change a document by showing it is replaced by that editor. `save` keeps the parts of a document that have no field.
    """

    name: str
    group: str
    read: Callable[[ConsoleContext, str], Any]
    sentence: Callable[[Any], str]
    fields: tuple[FormField, ...] = ()
    values: Callable[[Any], Values] = lambda _: {}
    save: Callable[[ConsoleContext, str, Values], object] | None = None
    stored: str = ""
    entries: Callable[[Any], list[tuple[str, str]]] | None = None
    remove: Callable[[ConsoleContext, str, str], object] | None = None
    new: bool = False
    subresource: str = ""
    visible: Callable[[ConsoleContext], bool] = lambda _: True
    fits: Callable[[Any], bool] = lambda _: True


def read_s3(operation: str) -> Callable[[ConsoleContext, str], Any]:
    """Reads a document with an operation of boto3; {} if the bucket has none."""

    def read(console: ConsoleContext, bucket: str) -> Any:
        try:
            found = getattr(console.s3, operation)(Bucket=bucket)
        except ClientError as error:
            if error.response["Error"]["Code"] in _ABSENT:
                return {}
            raise
        return {name: value for name, value in found.items() if name != "ResponseMetadata"}

    return read


# --- versions and locks


def _versioning_sentence(found: Any) -> str:
    return say(f"buckets.versioning.is_{found.get('Status', 'off').lower()}")


def _save_versioning(console: ConsoleContext, bucket: str, values: Values) -> None:
    before = read_s3("get_bucket_versioning")(console, bucket).get("Status")
    if values["on"] or before:
        status = {"Status": "Enabled" if values["on"] else "Suspended"}
        console.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=status)


def _lock_rule(found: Any) -> Any:
    return found.get("ObjectLockConfiguration", {}).get("Rule", {}).get("DefaultRetention", {})


def _lock_values(found: Any) -> Values:
    rule = _lock_rule(found)
    unit = "years" if "Years" in rule else "days"
    period, on = rule.get("Days") or rule.get("Years") or 0, bool(found.get("ObjectLockConfiguration"))
    return {"on": on, "mode": rule.get("Mode", ""), "period": period, "unit": unit}


def _lock_sentence(found: Any) -> str:
    if not found.get("ObjectLockConfiguration"):
        return say("buckets.lock.is_off")
    values = _lock_values(found)
    if not values["mode"]:
        return say("buckets.lock.is_free")
    unit = say(f"buckets.lock.unit_{values['unit']}")
    return say(f"buckets.lock.is_{values['mode'].lower()}", period=f"{values['period']} {unit}")


def _save_lock(console: ConsoleContext, bucket: str, values: Values) -> None:
    before = read_s3("get_object_lock_configuration")(console, bucket)
    if values["period"] and not values["mode"] and not _lock_rule(before):
        raise WrongField("period", say("buckets.lock.mode_missing"))
    if not values["on"] and not values["mode"]:
        if before:
            raise WrongField("", say("buckets.lock.stays_on"))
        return
    document: dict[str, Any] = {"ObjectLockEnabled": "Enabled"}
    if values["mode"]:
        rule = {"Mode": values["mode"], "Years" if values["unit"] == "years" else "Days": values["period"]}
        document["Rule"] = {"DefaultRetention": rule}
    console.s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=document)


# --- encryption


def _encryption_rule(found: Any) -> Any:
    rules = found.get("ServerSideEncryptionConfiguration", {}).get("Rules", [{}])
    return rules[0]


def _encryption_values(found: Any) -> Values:
    rule = _encryption_rule(found)
    default = rule.get("ApplyServerSideEncryptionByDefault", {})
    return {"algorithm": default.get("SSEAlgorithm", ""), "key": default.get("KMSMasterKeyID", "")}


def _encryption_sentence(found: Any) -> str:
    values = _encryption_values(found)
    kind = {"": "off", "AES256": "server"}.get(values["algorithm"], "kms" if values["key"] else "kms_default")
    return say(f"buckets.encryption.is_{kind}", name=values["key"])


def _save_encryption(console: ConsoleContext, bucket: str, values: Values) -> None:
    """Blocked encryption types stay, and so does the bucket key unless the algorithm changes."""
    before = read_s3("get_bucket_encryption")(console, bucket)
    algorithm, rule = values["algorithm"], dict(_encryption_rule(before))
    rule.pop("ApplyServerSideEncryptionByDefault", None)
    changed = algorithm != _encryption_values(before)["algorithm"]
    if changed:
        rule["BucketKeyEnabled"] = algorithm == "aws:kms"
    if algorithm:
        key = {"KMSMasterKeyID": values["key"]} if values["key"] and algorithm != "AES256" else {}
        rule["ApplyServerSideEncryptionByDefault"] = {"SSEAlgorithm": algorithm, **key}
    if algorithm or "BlockedEncryptionTypes" in rule:
        console.s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
    elif changed:
        console.s3.delete_bucket_encryption(Bucket=bucket)


def _kms_keys(console: ConsoleContext) -> Sequence[str]:
    with suppress(ApiError):
        keys = [key for key in console.admin("GET", "/v1/kms/keys")["keys"] if key["state"] == "Enabled"]
        return [*(alias for key in keys for alias in key["aliases"]), *(key["key_id"] for key in keys)]
    return ()


# --- quotas and rates


def _read_limits(console: ConsoleContext, bucket: str) -> Any:
    return console.admin("GET", f"/v1/buckets/{bucket}")["limits"]


def _limits_sentence(found: Any) -> str:
    shown = {
        "bytes": formats.size(found.get("bytes")),
        "objects": formats.number(found.get("objects")),
        "requests_per_s": formats.number(found.get("requests_per_s")),
        "bytes_per_s": formats.size(found.get("bytes_per_s")),
    }
    parts = [say(f"buckets.limits.of_{name}", value=text) for name, text in shown.items() if found.get(name)]
    return say("buckets.limits.is", parts=", ".join(parts)) if parts else say("buckets.limits.is_off")


def _save_limits(console: ConsoleContext, bucket: str, values: Values) -> None:
    path = f"/v1/limits/bucket/{bucket}"
    if any(values.values()):
        console.admin("PUT", path, dict(values))
    else:
        console.admin("DELETE", path)


def _may_limit(console: ConsoleContext) -> bool:
    return console.may("PutLimits", name="x")


# --- who may come in

_BLOCKS: Final = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")


def _public_values(found: Any) -> Values:
    now = found.get("PublicAccessBlockConfiguration", {})
    return {"blocks": [name for name in _BLOCKS if now.get(name)]}


def _public_sentence(found: Any) -> str:
    count = len(_public_values(found)["blocks"])
    return say(f"buckets.public.is_{'closed' if count == len(_BLOCKS) else 'partly' if count else 'open'}")


def _save_public(console: ConsoleContext, bucket: str, values: Values) -> None:
    if not values["blocks"]:
        console.s3.delete_public_access_block(Bucket=bucket)
        return
    block = {name: name in values["blocks"] for name in _BLOCKS}
    console.s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)


_OWNERSHIPS: Final = ("BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter")


def _ownership_values(found: Any) -> Values:
    rules = found.get("OwnershipControls", {}).get("Rules", [{}])
    return {"ownership": rules[0].get("ObjectOwnership", "ObjectWriter")}


def _save_ownership(console: ConsoleContext, bucket: str, values: Values) -> None:
    rules = [{"ObjectOwnership": values["ownership"]}]
    console.s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls={"Rules": rules})


def _policy_sentence(found: Any) -> str:
    return say("buckets.policy.is_set" if found else "buckets.policy.is_off")


# --- CORS and websites

_METHODS: Final = ("GET", "HEAD", "PUT", "POST", "DELETE")


def _cors_values(found: Any) -> Values:
    rule: dict[str, Any] = next(iter(found.get("CORSRules", [])), {})
    return {
        "origins": rule.get("AllowedOrigins", []),
        "methods": rule.get("AllowedMethods", ["GET", "HEAD"]),
        "headers": rule.get("AllowedHeaders", []),
        "exposed": rule.get("ExposeHeaders", []),
        "seconds": str(rule.get("MaxAgeSeconds", "")),  # 0 forbids caching; without it, browsers use their default
    }


def _cors_sentence(found: Any) -> str:
    origins = [origin for rule in found.get("CORSRules", []) for origin in rule["AllowedOrigins"]]
    return say("buckets.cors.is_set", origins=", ".join(origins)) if origins else say("buckets.cors.is_off")


def _save_cors(console: ConsoleContext, bucket: str, values: Values) -> None:
    """The first rule; the others stay."""
    first, *others = read_s3("get_bucket_cors")(console, bucket).get("CORSRules") or [{}]
    rule = {
        **({"ID": first["ID"]} if "ID" in first else {}),
        "AllowedOrigins": values["origins"],
        "AllowedMethods": values["methods"],
        **({"AllowedHeaders": values["headers"]} if values["headers"] else {}),
        **({"ExposeHeaders": values["exposed"]} if values["exposed"] else {}),
        **({"MaxAgeSeconds": parse_number("seconds", values["seconds"])} if values["seconds"] else {}),
    }
    rules = [rule, *others] if values["origins"] else others
    if rules:
        console.s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": rules})
    else:
        console.s3.delete_bucket_cors(Bucket=bucket)


def _website_values(found: Any) -> Values:
    redirect = found.get("RedirectAllRequestsTo", {})
    return {
        "index": found.get("IndexDocument", {}).get("Suffix", ""),
        "error": found.get("ErrorDocument", {}).get("Key", ""),
        "redirect": "://".join(redirect[name] for name in ("Protocol", "HostName") if name in redirect),
    }


def _website_sentence(found: Any) -> str:
    values = _website_values(found)
    if values["redirect"]:
        return say("buckets.website.is_redirect", host=values["redirect"])
    return say("buckets.website.is_set", index=values["index"]) if found else say("buckets.website.is_off")


def _save_website(console: ConsoleContext, bucket: str, values: Values) -> None:
    """Routing rules stay."""
    if not any(values.values()):
        console.s3.delete_bucket_website(Bucket=bucket)
        return
    before = read_s3("get_bucket_website")(console, bucket)
    document: dict[str, Any]
    if values["redirect"]:
        if before.get("RoutingRules"):
            raise WrongField("redirect", say("buckets.website.has_rules"))
        protocol, _, host = values["redirect"].rpartition("://")
        target = {"HostName": host.removeprefix("//").removesuffix("/")}
        document = {"RedirectAllRequestsTo": target | ({"Protocol": protocol.lower()} if protocol else {})}
    else:
        document = {"IndexDocument": {"Suffix": values["index"]}}
        document |= {"ErrorDocument": {"Key": values["error"]}} if values["error"] else {}
        document |= {"RoutingRules": before["RoutingRules"]} if before.get("RoutingRules") else {}
    console.s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=document)


# --- events, logs, inventories

_EVENTS: Final = (
    "s3:ObjectCreated:*",
    "s3:ObjectRemoved:*",
    "s3:ObjectTagging:*",
    "s3:ObjectAcl:Put",
    "s3:LifecycleExpiration:*",
    "s3:LifecycleTransition",
)
_TARGETS: Final = {
    "QueueConfigurations": "QueueArn",
    "TopicConfigurations": "TopicArn",
    "LambdaFunctionConfigurations": "LambdaFunctionArn",
}
_TARGET_KINDS: Final = {"sns": "TopicConfigurations", "lambda": "LambdaFunctionConfigurations"}


def _event_targets(console: ConsoleContext) -> Sequence[str]:
    return [target.split()[0] for target in configured(console, "notification_targets")]


def configured(console: ConsoleContext, name: str) -> Sequence[str]:
    """A setting of the server, () for users who may not see it."""
    with suppress(ApiError):
        found: Sequence[str] = console.admin("GET", "/v1/config")["settings"][name]
        return found
    return ()


def _event_rules(found: Any) -> list[tuple[str, str]]:
    rules = []
    for kind, arn in _TARGETS.items():
        for rule in found.get(kind, []):
            filters = rule.get("Filter", {}).get("Key", {}).get("FilterRules", [])
            names = " … ".join(one["Value"] for one in filters)
            key = "rule_filtered" if names else "rule"
            text = say(f"buckets.events.{key}", events=", ".join(rule["Events"]), target=rule[arn], keys=names)
            rules.append((rule["Id"], text))
    return rules


def _events_sentence(found: Any) -> str:
    rules = _event_rules(found)
    return say("buckets.events.is_set", count=len(rules)) if rules else say("buckets.events.is_off")


def _save_event(console: ConsoleContext, bucket: str, values: Values) -> None:
    found = read_s3("get_bucket_notification_configuration")(console, bucket)
    parts = [*values["target"].split(":"), "", "", ""]
    kind = _TARGET_KINDS.get(parts[2], "QueueConfigurations")
    sides = [{"Name": name, "Value": values[name]} for name in ("prefix", "suffix") if values[name]]
    rule: dict[str, Any] = {_TARGETS[kind]: values["target"], "Events": values["events"]}
    rule |= {"Filter": {"Key": {"FilterRules": sides}}} if sides else {}
    found[kind] = [*found.get(kind, []), rule]
    console.s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=found)


def _remove_event(console: ConsoleContext, bucket: str, rule_id: str) -> None:
    found = read_s3("get_bucket_notification_configuration")(console, bucket)
    for kind in _TARGETS:
        if kind in found:
            found[kind] = [rule for rule in found[kind] if rule["Id"] != rule_id]
    console.s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=found)


def _buckets(console: ConsoleContext) -> Sequence[str]:
    with suppress(ClientError):
        return [bucket["Name"] for bucket in console.s3.list_buckets()["Buckets"]][:200]
    return ()


def _logging_values(found: Any) -> Values:
    now = found.get("LoggingEnabled", {})
    return {"target": now.get("TargetBucket", ""), "prefix": now.get("TargetPrefix", "")}


def _logging_sentence(found: Any) -> str:
    values = _logging_values(found)
    return say("buckets.logging.is_set", **values) if values["target"] else say("buckets.logging.is_off")


def _save_logging(console: ConsoleContext, bucket: str, values: Values) -> None:
    before = read_s3("get_bucket_logging")(console, bucket).get("LoggingEnabled", {})
    enabled = {**before, "TargetBucket": values["target"], "TargetPrefix": values["prefix"]}
    console.s3.put_bucket_logging(
        Bucket=bucket, BucketLoggingStatus={"LoggingEnabled": enabled} if values["target"] else {}
    )


_COLUMNS: Final = ("Size", "LastModifiedDate", "ETag", "StorageClass", "EncryptionStatus", "ObjectLockRetainUntilDate")


def _inventories(found: Any) -> list[tuple[str, str]]:
    return [
        (
            one["Id"],
            say(
                f"buckets.inventory.rule_{one['Schedule']['Frequency'].lower()}",
                name=one["Id"],
                target=one["Destination"]["S3BucketDestination"]["Bucket"].rpartition(":")[2],
            ),
        )
        for one in found.get("InventoryConfigurationList", [])
    ]


def _inventory_sentence(found: Any) -> str:
    rules = _inventories(found)
    return say("buckets.inventory.is_set", count=len(rules)) if rules else say("buckets.inventory.is_off")


def _save_inventory(console: ConsoleContext, bucket: str, values: Values) -> None:
    if values["name"] in dict(_inventories(read_s3("list_bucket_inventory_configurations")(console, bucket))):
        raise WrongField("name", say("buckets.inventory.taken"))
    destination = {"Bucket": f"arn:aws:s3:::{values['target']}", "Format": "CSV"}
    destination |= {"Prefix": values["folder"]} if values["folder"] else {}
    document = {
        "Id": values["name"],
        "IsEnabled": True,
        "Destination": {"S3BucketDestination": destination},
        "IncludedObjectVersions": "All" if values["versions"] else "Current",
        "Schedule": {"Frequency": values["often"]},
        **({"OptionalFields": values["columns"]} if values["columns"] else {}),
        **({"Filter": {"Prefix": values["prefix"]}} if values["prefix"] else {}),
    }
    console.s3.put_bucket_inventory_configuration(Bucket=bucket, Id=values["name"], InventoryConfiguration=document)


# --- tags and storage class


def _tags(found: Any) -> dict[str, str]:
    return {tag["Key"]: tag["Value"] for tag in found.get("TagSet", [])}


def _tags_sentence(found: Any) -> str:
    return ", ".join(written_pairs(_tags(found))) or say("buckets.tags.is_off")


def _save_tags(console: ConsoleContext, bucket: str, values: Values) -> None:
    tags = parse_pairs("tags", values["tags"])
    try:
        if tags:
            tag_set = [{"Key": key, "Value": value} for key, value in tags.items()]
            console.s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tag_set})
        else:
            console.s3.delete_bucket_tagging(Bucket=bucket)
    except ClientError as error:
        if error.response["Error"].get("Message") != control.ABAC_REFUSAL:
            raise
        _save_access_tags(console, bucket, tags)


def _save_access_tags(console: ConsoleContext, bucket: str, tags: dict[str, str]) -> None:
    """Tags that control access are changed one by one, with the permissions of S3 Control."""
    present = _tags(read_s3("get_bucket_tagging")(console, bucket))
    path, headers = control.tags_path(bucket), {control.ACCOUNT_HEADER: console.caller.account_id}
    if changed := {key: value for key, value in tags.items() if present.get(key) != value}:
        console.send_to_s3("POST", path, headers, control.tag_request(changed)).close()
    if removed := present.keys() - tags.keys():
        console.send_to_s3("DELETE", f"{path}?{control.untag_query(removed)}", headers).close()


def _read_profile(console: ConsoleContext, bucket: str) -> Any:
    return console.admin("GET", f"/v1/buckets/{bucket}/profile")


def _profile_sentence(found: Any) -> str:
    name = found.get("storage_class")
    return say("buckets.profile.is_set", name=name) if name else say("buckets.profile.is_off")


def _save_profile(console: ConsoleContext, bucket: str, values: Values) -> None:
    path = f"/v1/buckets/{bucket}/profile"
    if values["storage_class"]:
        console.admin("PUT", path, dict(values))
    else:
        console.admin("DELETE", path)


def _profiles(console: ConsoleContext) -> Sequence[str]:
    with suppress(ApiError):
        profiles = console.admin("GET", "/v1/cluster/profiles")["profiles"]
        return [profile["storage_class"] for profile in profiles if profile["in_force"]]
    return ()


# --- the table

GROUPS: Final = ("keeping", "access", "storing", "telling")
SETTINGS: Final[Sequence[BucketSetting]] = (
    BucketSetting(
        "versioning",
        "keeping",
        read_s3("get_bucket_versioning"),
        _versioning_sentence,
        (FormField("on", CHECK),),
        lambda found: {"on": found.get("Status") == "Enabled"},
        _save_versioning,
        new=True,
        subresource="versioning",
    ),
    BucketSetting(
        "lifecycle",
        "keeping",
        read_s3("get_bucket_lifecycle_configuration"),
        lifecycle_rules.sentence,
        stored="lifecycle",
        subresource="lifecycle",
    ),
    BucketSetting(
        "lock",
        "keeping",
        read_s3("get_object_lock_configuration"),
        _lock_sentence,
        (
            FormField("on", CHECK),
            FormField("mode", CHOICE, ("", "GOVERNANCE", "COMPLIANCE")),
            FormField("period", NUMBER),
            FormField("unit", CHOICE, ("days", "years")),
        ),
        _lock_values,
        _save_lock,
        stored="object-lock",
        subresource="object-lock",
    ),
    BucketSetting(
        "public",
        "access",
        read_s3("get_public_access_block"),
        _public_sentence,
        (FormField("blocks", CHECKS, _BLOCKS),),
        _public_values,
        _save_public,
        stored="publicAccessBlock",
        subresource="publicAccessBlock",
    ),
    BucketSetting(
        "policy",
        "access",
        read_s3("get_bucket_policy"),
        _policy_sentence,
        stored="policy",
    ),
    BucketSetting(
        "ownership",
        "access",
        read_s3("get_bucket_ownership_controls"),
        lambda found: say(f"buckets.ownership.ownership_{_ownership_values(found)['ownership']}"),
        (FormField("ownership", CHOICE, _OWNERSHIPS),),
        _ownership_values,
        _save_ownership,
        stored="ownershipControls",
        subresource="ownershipControls",
    ),
    BucketSetting(
        "cors",
        "access",
        read_s3("get_bucket_cors"),
        _cors_sentence,
        (
            FormField("origins", LINES),
            FormField("methods", CHECKS, _METHODS, plain=True),
            FormField("headers", LINES),
            FormField("exposed", LINES),
            FormField("seconds"),
        ),
        _cors_values,
        _save_cors,
        stored="cors",
        subresource="cors",
    ),
    BucketSetting(
        "website",
        "access",
        read_s3("get_bucket_website"),
        _website_sentence,
        (FormField("index"), FormField("error"), FormField("redirect")),
        _website_values,
        _save_website,
        stored="website",
        subresource="website",
    ),
    BucketSetting(
        "encryption",
        "storing",
        read_s3("get_bucket_encryption"),
        _encryption_sentence,
        (
            FormField("algorithm", CHOICE, ("", "AES256", "aws:kms", "aws:kms:dsse")),
            FormField("key", suggest=_kms_keys),
        ),
        _encryption_values,
        _save_encryption,
        stored="encryption",
        new=True,
        subresource="encryption",
    ),
    BucketSetting(
        "limits",
        "storing",
        _read_limits,
        _limits_sentence,
        (
            FormField("bytes", SIZE),
            FormField("objects", NUMBER),
            FormField("requests_per_s", NUMBER),
            FormField("bytes_per_s", SIZE),
        ),
        lambda found: found,
        _save_limits,
        new=True,
        visible=_may_limit,
    ),
    BucketSetting(
        "profile",
        "storing",
        _read_profile,
        _profile_sentence,
        (FormField("storage_class", suggest=_profiles),),
        lambda found: {"storage_class": found.get("storage_class", "")},
        _save_profile,
        new=True,
        visible=lambda console: console.parts.cluster and console.operator,
    ),
    BucketSetting(
        "tags",
        "storing",
        read_s3("get_bucket_tagging"),
        _tags_sentence,
        (FormField("tags", LINES),),
        lambda found: {"tags": written_pairs(_tags(found))},
        _save_tags,
        fits=lambda found: fit_lines(_tags(found)),
        stored="tagging",
        new=True,
        subresource="tagging",
    ),
    BucketSetting(
        "events",
        "telling",
        read_s3("get_bucket_notification_configuration"),
        _events_sentence,
        (
            FormField("target", suggest=_event_targets, needed=True),
            FormField("events", CHECKS, _EVENTS),
            FormField("prefix"),
            FormField("suffix"),
        ),
        lambda _: {"events": [_EVENTS[0]]},
        _save_event,
        stored="notification",
        entries=_event_rules,
        remove=_remove_event,
        subresource="notification",
    ),
    BucketSetting(
        "logging",
        "telling",
        read_s3("get_bucket_logging"),
        _logging_sentence,
        (FormField("target", suggest=_buckets), FormField("prefix")),
        _logging_values,
        _save_logging,
        stored="logging",
        subresource="logging",
    ),
    BucketSetting(
        "inventory",
        "telling",
        read_s3("list_bucket_inventory_configurations"),
        _inventory_sentence,
        (
            FormField("name", needed=True),
            FormField("target", suggest=_buckets, needed=True),
            FormField("folder"),
            FormField("often", CHOICE, ("Daily", "Weekly")),
            FormField("prefix"),
            FormField("versions", CHECK),
            FormField("columns", CHECKS, _COLUMNS, plain=True),
        ),
        lambda _: {"columns": ["Size", "LastModifiedDate"]},
        _save_inventory,
        entries=_inventories,
        remove=lambda console, bucket, name: console.s3.delete_bucket_inventory_configuration(Bucket=bucket, Id=name),
    ),
)
BY_NAME: Final = {setting.name: setting for setting in SETTINGS}
