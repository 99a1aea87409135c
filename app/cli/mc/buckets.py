"""The `mc` commands that create, configure and delete buckets."""

import json
import os
import re
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl

from app.cli.mc.call import ANY, AliasPath, Call, Failed, McCommand
from app.cli.mc.migrated_data import Change, Withheld, check_bucket, check_removal, is_migrated, read_policy
from app.cli.mc.objects import delete_entries
from app.cli.output import print_error
from app.core.policy.anonymous_access import LEVELS, as_list, level_of, with_level
from app.core.policy.widening import statements_of, widened_buckets
from app.core.typed_text import parse_json

_EVENTS: Final = {"put": "s3:ObjectCreated:*", "delete": "s3:ObjectRemoved:*", "get": "s3:ObjectAccessed:*"}
_RULE_NUMBERS: Final = {
    "expire-days": ("Expiration", "Days"),
    "noncurrent-expire-days": ("NoncurrentVersionExpiration", "NoncurrentDays"),
    "noncurrent-expire-newer": ("NoncurrentVersionExpiration", "NewerNoncurrentVersions"),
}


def _bucket(call: Call, position: int = 0) -> AliasPath:
    at = call.remote(call.arguments[position])
    if at.key:
        raise Failed(f"`{at}` is not a bucket; write {at.alias}/{at.bucket}")
    return at


def _make(call: Call) -> None:
    at = call.destination(call.arguments[0])
    if isinstance(at, Path):  # in a server's volume, it becomes a bucket
        if call.has("with-lock") or call.has("with-versioning"):
            raise Failed("a local directory has no locks or versions; write ALIAS/BUCKET")
        at.mkdir(parents=True, exist_ok=True)
        call.say(f"Directory created successfully `{at}`.", bucket=str(at))
        return
    options = {"ObjectLockEnabledForBucket": True} if call.has("with-lock") else {}
    if not at.unless("BucketAlreadyOwnedByYou", "create_bucket", **options) and not (
        at.key or call.has("ignore-existing")
    ):
        raise Failed(f"`{at}` exists, and you already own it; use --ignore-existing", "BucketAlreadyOwnedByYou")
    if at.key:
        at.call("put_object", Key=at.folder().key)
    if call.has("with-versioning"):
        at.call("put_bucket_versioning", VersioningConfiguration={"Status": "Enabled"})
    call.say(f"Bucket created successfully `{at}`.", bucket=str(at))


def _remove(call: Call) -> None:
    at = _bucket(call)
    check_removal(call, at)
    if call.has("force"):
        if not at.unless("404", "head_bucket"):
            return
        delete_entries(at, at.entries("list_object_versions"))
    at.call("delete_bucket")
    call.say(f"Removed `{at}` successfully.", bucket=str(at))


def _policy(at: AliasPath) -> Any:
    return json.loads(at.unless("NoSuchBucketPolicy", "get_bucket_policy").get("Policy", "{}"))


def _may_change(call: Call, at: AliasPath, change: Callable[[], Change]) -> bool:
    """False if `mc policy` must leave a migrated bucket as it is. That is no failure, because MinIO's client exits with
    0 too, and the rest of the script must run. Raises Withheld for other commands."""
    try:
        if call.legacy_forms and widened_buckets(*change()):
            check_bucket(call, at.server, at.bucket)
    except Withheld as withheld:
        if not call.name.startswith("policy"):
            raise
        print_error(f"warning: {withheld}", "mc")
        return False
    return True


def _set_access(call: Call) -> None:
    level, at = call.arguments[0], call.remote(call.arguments[1])
    if level not in LEVELS:
        raise Failed(f"the permission must be one of {', '.join(LEVELS)}; for a file, use `mc anonymous set-json`")
    policy = _policy(at) or {"Version": "2012-10-17", "Statement": []}
    # For MinIO's client, a final * is part of the prefix, so that it grants no listing.
    prefix = at.key if at.key.endswith("*") and is_migrated(at) else at.key.removesuffix("*")
    statements = with_level(as_list(policy["Statement"]), at.bucket, prefix, level)
    if not _may_change(call, at, lambda: (statements_of(policy), statements)):
        return
    if statements:
        at.call("put_bucket_policy", Policy=json.dumps(policy | {"Statement": statements}))
    else:
        at.call("delete_bucket_policy")
    if set(LEVELS.get(level_of(statements, at.bucket, at.key), ())) - set(LEVELS[level]):
        print_error(f"warning: a permission for the bucket or a shorter prefix still applies to `{at}`", "mc")
    call.say(f"Access permission for `{at}` is set to `{level}`", bucket=str(at), permission=level)


def _get_access(call: Call) -> None:
    at = call.remote()
    level = level_of(as_list(_policy(at).get("Statement", [])), at.bucket, at.key)
    call.say(f"Access permission for `{at}` is `{level}`", bucket=str(at), permission=level)


def _set_policy(call: Call) -> None:
    at = _bucket(call, 1)
    text = read_policy(call, call.arguments[0], of_bucket=True)
    if not _may_change(call, at, lambda: (statements_of(_policy(at)), statements_of(parse_json(text)))):
        return
    at.call("put_bucket_policy", Policy=text)
    call.say(f"Access permission for `{at}` is set from `{call.arguments[0]}`")


def _get_policy(call: Call) -> None:
    policy = _policy(call.remote())
    call.say(json.dumps(policy), anonymous=policy)


def _set_versioning(status: str, call: Call) -> None:
    at = _bucket(call)
    if status == "Suspended":
        check_removal(call, at)
    at.call("put_bucket_versioning", VersioningConfiguration={"Status": status})
    call.say(f"{call.arguments[0]} versioning is {status.lower()}")


def _get_versioning(call: Call) -> None:
    status = _bucket(call).call("get_bucket_versioning").get("Status", "")
    text = f"versioning is {status.lower()}" if status else "is un-versioned"
    call.say(f"{call.arguments[0]} {text}", versioning={"status": status})


def _tags(text: str) -> list[dict[str, str]]:
    return [{"Key": key, "Value": value} for key, value in parse_qsl(text, keep_blank_values=True)]


def _add_rule(call: Call) -> None:
    at = call.remote()
    check_removal(call, at)
    prefix, tags = {"Prefix": call.flags.get("prefix", at.key)}, _tags(call.flags.get("tags", ""))
    rule: dict[str, Any] = {"ID": call.flags.get("id") or os.urandom(10).hex(), "Status": "Enabled"}
    rule["Filter"] = {"And": {**prefix, "Tags": tags}} if tags else prefix
    for flag, (action, name) in _RULE_NUMBERS.items():
        if flag in call.flags:
            rule.setdefault(action, {})[name] = int(call.flags[flag])
    if call.has("expire-delete-marker"):
        rule.setdefault("Expiration", {})["ExpiredObjectDeleteMarker"] = True
    rules = at.unless("NoSuchLifecycleConfiguration", "get_bucket_lifecycle_configuration").get("Rules", [])
    others = [each for each in rules if each.get("ID") != rule["ID"]]
    at.call("put_bucket_lifecycle_configuration", LifecycleConfiguration={"Rules": [*others, rule]})
    call.say(f"Lifecycle configuration rule added with ID `{rule['ID']}` to {at}.", id=rule["ID"])


def _import_rules(call: Call) -> None:
    at = _bucket(call)
    content = sys.stdin.buffer.read()
    if re.search(rb'"Date"\s*:\s*(?!"[\d-]+T[\d:.]+(Z|[+-][\d:]+)")\S', content):
        call.legacy_forms.append("write each Date as 2030-01-01T00:00:00Z")
    check_removal(call, at)
    at.call("put_bucket_lifecycle_configuration", LifecycleConfiguration=json.loads(content))
    call.say(f"Lifecycle configuration imported successfully to `{call.arguments[0]}`.")


def _export_rules(call: Call) -> None:
    rules = {"Rules": _bucket(call).call("get_bucket_lifecycle_configuration")["Rules"]}
    call.say(json.dumps(rules, default=str), config=rules)


def _add_event(call: Call) -> None:
    at, names = _bucket(call), call.flags.get("event", "put,delete,get").split(",")
    if not _EVENTS.keys() >= set(names):
        raise Failed(f"--event takes {', '.join(_EVENTS)}")
    filters = [{"Name": name, "Value": call.flags[name]} for name in ("prefix", "suffix") if call.flags.get(name)]
    rule: dict[str, Any] = {"QueueArn": call.arguments[1], "Events": [_EVENTS[name] for name in names]}
    rule |= {"Filter": {"Key": {"FilterRules": filters}}} if filters else {}
    config = at.call("get_bucket_notification_configuration")
    del config["ResponseMetadata"]
    rules = config.setdefault("QueueConfigurations", [])
    if not (call.has("ignore-existing") and _event_key(rule) in map(_event_key, rules)):
        rules.append(rule)
        at.call("put_bucket_notification_configuration", NotificationConfiguration=config)
    call.say(f"Successfully added {call.arguments[1]}", arn=call.arguments[1])


def _event_key(rule: dict[str, Any]) -> object:
    filters = rule.get("Filter", {}).get("Key", {}).get("FilterRules", ())
    return rule["QueueArn"], set(rule["Events"]), {each["Name"].lower(): each["Value"] for each in filters}


def _list_events(call: Call) -> None:
    for rule in _bucket(call).call("get_bucket_notification_configuration").get("QueueConfigurations", ()):
        if call.arguments[1:] in ([], [rule["QueueArn"]]):
            call.say(f"{rule['QueueArn']}   {','.join(rule['Events'])}", arn=rule["QueueArn"], event=rule["Events"])


def _set_encryption(call: Call) -> None:
    kind, *keys, name = call.arguments
    if (kind.lower(), len(keys)) not in (("sse-s3", 0), ("sse-kms", 1)):
        raise Failed("expected sse-s3 ALIAS/BUCKET, or sse-kms KEY ALIAS/BUCKET")
    default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": keys[0]} if keys else {"SSEAlgorithm": "AES256"}
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": default}]}
    _bucket(call, -1).call("put_bucket_encryption", ServerSideEncryptionConfiguration=rules)
    call.say(f"Default encryption is set for `{name}`.")


def _set_retention(call: Call) -> None:
    mode, period, name = call.arguments
    if not (call.has("default") and re.fullmatch(r"\d+[dDyY]", period)):
        raise Failed("expected --default MODE 30d|1y ALIAS/BUCKET; for objects, use `aws s3api put-object-retention`")
    default = {"Mode": mode.upper(), "Days" if period[-1] in "dD" else "Years": int(period[:-1])}
    config = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": default}}
    _bucket(call, -1).call("put_object_lock_configuration", ObjectLockConfiguration=config)
    call.say(f"Default retention is set for `{name}`.")


def _set_tags(call: Call) -> None:
    at, tagging = call.remote(), {"TagSet": _tags(call.arguments[1])}
    if at.key:
        at.call("put_object_tagging", Key=at.key, Tagging=tagging)
    else:
        at.call("put_bucket_tagging", Tagging=tagging)
    call.say(f"Tags are set for `{at}`.")


_RULE_FLAGS: Final = (
    "id= prefix= tags= expire-days,expiry-days= noncurrent-expire-days,noncurrentversion-expiration-days= "
    "noncurrent-expire-newer= expire-delete-marker,expired-object-delete-marker"
)
COMMANDS: Final = (
    McCommand("mb", _make, 1, ANY, "ignore-existing,p with-lock,l with-versioning region=", for_each=True),
    McCommand("rb", _remove, 1, ANY, "force dangerous", for_each=True),
    McCommand("anonymous set|policy set|policy", _set_access, 2, 2, "recursive,r", legacy="policy set|policy"),
    McCommand("anonymous get|policy get|anonymous ls|policy ls", _get_access),
    McCommand("anonymous set-json|policy set-json", _set_policy, 2, 2, legacy="policy set-json"),
    McCommand("anonymous get-json|policy get-json", _get_policy),
    McCommand("version enable", partial(_set_versioning, "Enabled")),
    McCommand("version suspend", partial(_set_versioning, "Suspended")),
    McCommand("version info", _get_versioning),
    McCommand("ilm rule add|ilm add", _add_rule, flags=_RULE_FLAGS, legacy="--id"),
    McCommand("ilm rule import|ilm import", _import_rules),
    McCommand("ilm rule export|ilm export|ilm rule ls|ilm ls", _export_rules),
    McCommand("event add", _add_event, 2, 2, "event= prefix= suffix= ignore-existing,p"),
    McCommand("event ls", _list_events, 1, 2),
    McCommand("encrypt set", _set_encryption, 2, 3),
    McCommand("retention set", _set_retention, 3, 3, "default"),
    McCommand("tag set", _set_tags, 2, 2),
)
