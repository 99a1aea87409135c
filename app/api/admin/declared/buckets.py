"""The section [[bucket]]. Each setting is read and written by the S3 operation that a client would use."""

import json
from collections.abc import Callable, Iterator
from typing import Any, Final

from app.api.admin.declared.principals import with_account, without_account
from app.api.admin.declared.replication import REPLICATION, REPLICATION_REMOVAL
from app.api.admin.declared.sections import Section, Setting, single
from app.api.admin.declared.session import ApplySession
from app.api.admin.declared.values import (
    InvalidDeclaration,
    Table,
    document_of,
    fold,
    policy_document,
    rule_list,
    string_table,
    strings,
    table,
    typed,
)
from app.core.cluster.state import SCOPE_BUCKET, Scope
from app.core.durations import duration_text, parse_duration
from app.core.errors import S3Error
from app.core.s3 import acl, control, headers
from app.core.s3.access_log import LOGGING_GRAMMAR
from app.core.s3.encryption import ENCRYPTION_GRAMMAR, SSE_KMS, SSE_S3
from app.core.s3.lifecycle import LIFECYCLE_GRAMMAR
from app.core.s3.notifications import EVENT_BRIDGE, NOTIFICATION_GRAMMAR, TARGET_ELEMENTS
from app.core.s3.object_lock import OBJECT_LOCK_GRAMMAR
from app.core.s3.website import CORS_GRAMMAR, WEBSITE_GRAMMAR
from app.core.s3.xml import Grammar, XmlNode, escape
from app.core.sizes import exact_size, parse_size
from app.core.snapshot_rules import SCHEDULES_CONFIG

NAME_RULE: Final = "a bucket name has 3 to 63 lower-case letters, digits, dots and hyphens"
_MINIMUM_SIZE: Final = "x-amz-transition-default-minimum-object-size"
_PUBLIC_SID: Final = "PublicPrefixes"
_SWITCHES: Final = ("block_public_acls", "ignore_public_acls", "block_public_policy", "restrict_public_buckets")
_RULE_OF_SERVICE: Final = {"sns": "TopicConfiguration", "lambda": "CloudFunctionConfiguration"}


def _names(session: ApplySession) -> Iterator[str]:
    session.read_s3("ListBuckets", "")
    return session.target.bucket_names(session.call.caller.canonical_id)


def _ensure(session: ApplySession, name: str, _: Table) -> bool:
    if session.target.owner_of(name) == session.call.caller.canonical_id:
        session.read_s3("GetBucketLocation", name)  # a caller without any access must not learn that it exists
        return False
    try:
        session.write_s3("CreateBucket", name)
    except S3Error as error:
        if error.code == "InvalidBucketName":
            raise InvalidDeclaration(NAME_RULE) from None
        raise
    return True


def _complete(entry: Table) -> Table:
    return {"versioning": True, **entry} if entry.get("object_lock") else entry


# --- versioning, object lock, encryption


def _read_versioning(session: ApplySession, name: str) -> bool | str:
    document, _ = session.read_s3("GetBucketVersioning", name)
    return "suspended" if b">Suspended<" in document else b">Enabled<" in document


def _write_versioning(session: ApplySession, name: str, present: bool | str, declared: Any) -> None:
    word = str(typed(declared, bool, str)).lower()
    if word not in ("true", "enabled", "false", "suspended"):
        raise InvalidDeclaration('must be true, false or "suspended"')
    if word != "false" or present is True:  # versioning that was enabled can only be suspended
        status = "Enabled" if word in ("true", "enabled") else "Suspended"
        document = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
        session.write_s3("PutBucketVersioning", name, document.encode())


def _read_lock(session: ApplySession, name: str) -> Any:
    stored = session.read_table("GetObjectLockConfiguration", name, OBJECT_LOCK_GRAMMAR)
    return stored["rule"]["default_retention"] if "rule" in stored else bool(stored)


def _write_lock(session: ApplySession, name: str, _: Any, declared: Any) -> None:
    if typed(declared, bool, dict) is False:
        raise InvalidDeclaration("object lock cannot be disabled; true removes only the default retention")
    configuration: dict[str, Any] = {"object_lock_enabled": "Enabled"}
    if declared is not True:
        retention = table(declared, mode=str, days=int, years=int)
        configuration["rule"] = {"default_retention": {**retention, "mode": retention.get("mode", "").upper()}}
    session.write_s3("PutObjectLockConfiguration", name, document_of(OBJECT_LOCK_GRAMMAR, configuration))


def _read_encryption(session: ApplySession, name: str) -> Any:
    rule = session.read_table("GetBucketEncryption", name, ENCRYPTION_GRAMMAR).get("rule")
    if rule is None:
        return False
    default = rule.get("apply_server_side_encryption_by_default", {})
    found = {
        "algorithm": default.get("sse_algorithm"),
        "kms_key": default.get("kms_master_key_id"),
        "bucket_key": rule.get("bucket_key_enabled"),
        "blocked": rule.get("blocked_encryption_types", {}).get("encryption_types"),
    }
    shown = {key: value for key, value in found.items() if value}
    return True if shown == {"algorithm": SSE_S3} else shown


def _write_encryption(session: ApplySession, name: str, _: Any, declared: Any) -> None:
    if typed(declared, bool, dict) is False:
        session.write_s3("DeleteBucketEncryption", name)
        return
    given = {"algorithm": SSE_S3} if declared is True else declared
    given = table(given, algorithm=str, kms_key=str, bucket_key=bool, blocked=list)
    default = {"sse_algorithm": given["algorithm"]} if "algorithm" in given else {}
    if "kms_key" in given:
        if session.target.state().kms_key(given["kms_key"]) is None:
            raise InvalidDeclaration("kms_key does not exist; create it with `zapfs admin kms create`")
        default = {"sse_algorithm": SSE_KMS, **default, "kms_master_key_id": given["kms_key"]}
    if not default and "blocked" not in given:
        raise InvalidDeclaration("must be true, false, or a table with kms_key or algorithm")
    rule = {
        **({"apply_server_side_encryption_by_default": default} if default else {}),
        "bucket_key_enabled": given.get("bucket_key", False),
        **({"blocked_encryption_types": {"encryption_types": given["blocked"]}} if "blocked" in given else {}),
    }
    session.write_s3("PutBucketEncryption", name, document_of(ENCRYPTION_GRAMMAR, {"rule": rule}))


# --- access


def _read_ownership(session: ApplySession, name: str) -> str | bool:
    document, _ = session.read_s3("GetBucketOwnershipControls", name)
    return acl.parse_ownership(document) if document else False


def _write_ownership(session: ApplySession, name: str, _: Any, declared: Any) -> None:
    if declared is False:
        session.write_s3("DeleteBucketOwnershipControls", name)
    elif isinstance(declared, str) and declared in acl.OWNERSHIPS:
        session.write_s3("PutBucketOwnershipControls", name, acl.ownership_document(declared))
    else:
        raise InvalidDeclaration(f"must be one of {', '.join(sorted(acl.OWNERSHIPS))}")


def _block(session: ApplySession, name: str) -> acl.PublicAccessBlock:
    document, _ = session.read_s3("GetPublicAccessBlock", name)
    return acl.parse_public_access_block(document) if document else acl.BLOCK_NOTHING


def _read_block(session: ApplySession, name: str) -> Any:
    block = _block(session, name)
    return block[0] if len(set(block)) == 1 else dict(zip(_SWITCHES, block, strict=True))


def _write_block(session: ApplySession, name: str, _: Any, declared: Any) -> None:
    """A switch that a table omits is on."""
    if isinstance(typed(declared, bool, dict), bool):
        declared = dict.fromkeys(_SWITCHES, declared)
    given = table(declared, **dict.fromkeys(_SWITCHES, bool))
    block = acl.PublicAccessBlock(*(given.get(switch, True) for switch in _SWITCHES))
    session.write_s3("PutPublicAccessBlock", name, acl.public_access_block_document(block))


def _public_statement(name: str, prefixes: list[str]) -> Table:
    resources = [f"arn:aws:s3:::{name}/{prefix}*" for prefix in prefixes]
    return {"Sid": _PUBLIC_SID, "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": resources}


def _statements(policy: Table) -> list[Any]:
    statements = policy.get("Statement", [])
    return statements if isinstance(statements, list) else [statements]


def _is_plain_prefix(prefix: str) -> bool:
    return not prefix.startswith("/") and not set(prefix) & set("*?$")


def _read_policy(session: ApplySession, name: str) -> Table:
    """The statement of `public_prefixes` is shown as that key, and the other statements as `policy`."""
    document, _ = session.read_s3("GetBucketPolicy", name)
    policy = without_account(json.loads(document), session.account.account_id) if document else {}
    for statement in _statements(policy):
        resources = statement.get("Resource")
        prefixes = [arn.partition("/")[2][:-1] for arn in resources] if isinstance(resources, list) else []
        if statement == _public_statement(name, prefixes) and all(map(_is_plain_prefix, prefixes)):
            others = [each for each in _statements(policy) if each is not statement]
            return {"policy": {**policy, "Statement": others} if others else False, "public_prefixes": prefixes}
    return {"policy": policy or False, "public_prefixes": []}


def _write_policy(session: ApplySession, name: str, present: Table, declared: Table) -> None:
    wanted = {**present, **declared}
    account_id = session.account.account_id
    policy = {} if wanted["policy"] is False else without_account(policy_document(wanted["policy"]), account_id)
    prefixes = strings([] if wanted["public_prefixes"] is False else wanted["public_prefixes"])
    if (policy or False, prefixes) == (present["policy"], present["public_prefixes"]):
        return
    if not all(map(_is_plain_prefix, prefixes)):
        raise InvalidDeclaration('write a prefix as "images/", without a leading slash, *, ? or $; "" is every object')
    if any(isinstance(each, dict) and each.get("Sid") == _PUBLIC_SID for each in _statements(policy)):
        raise InvalidDeclaration(f"the Sid {_PUBLIC_SID} is reserved for public_prefixes; rename the statement")
    if prefixes:
        block = _block(session, name)
        if block.policy or block.restrict:
            raise InvalidDeclaration("the bucket blocks public access; add public_access_block = false")
        statements = [*_statements(policy), _public_statement(name, prefixes)]
        policy = {**(policy or {"Version": "2012-10-17"}), "Statement": statements}
    if policy:
        text = json.dumps(with_account(policy, account_id), ensure_ascii=False, separators=(",", ":"))
        session.write_s3("PutBucketPolicy", name, text.encode("utf-8", "replace"))
    else:
        session.write_s3("DeleteBucketPolicy", name)


# --- limits and tags


def _read_quota(session: ApplySession, name: str) -> Table:
    session.require("GetBucket", bucket=name)
    limits = session.target.state().limits_of(Scope(SCOPE_BUCKET, name))
    sizes = {key: exact_size(getattr(limits, key)) for key in ("bytes", "bytes_per_s") if getattr(limits, key)}
    return sizes | {key: getattr(limits, key) for key in ("objects", "requests_per_s") if getattr(limits, key)}


def _limits(value: Any) -> dict[str, int]:
    if value is not False and type(value) not in (str, int, dict):
        raise InvalidDeclaration('must be a size such as "10 GiB", a table, or false')
    given = {} if value is False else value if isinstance(value, dict) else {"bytes": value}
    limits = dict(table(given, bytes=(str, int), bytes_per_s=(str, int), objects=int, requests_per_s=int))
    for key, amount in limits.items():
        try:
            limits[key] = parse_size(amount) if isinstance(amount, str) else amount
        except ValueError as error:
            raise InvalidDeclaration(f"{key} {error}") from None
    return {key: amount for key, amount in limits.items() if amount}


def _write_quota(session: ApplySession, name: str, present: Table, declared: Any) -> None:
    limits = _limits(declared)
    if limits != _limits(present):
        session.admin("PutLimitsOfBucket" if limits else "DeleteLimitsOfBucket", limits, name=name)


def _read_tags(session: ApplySession, name: str) -> Table:
    return dict(headers.stored_tags(session.read_s3("GetBucketTagging", name)[0] or None))


def _write_tags(session: ApplySession, name: str, present: Table, declared: Any) -> None:
    tags = string_table(declared)
    try:
        session.write_s3("PutBucketTagging", name, headers.tagging_document(tags))
    except S3Error as error:
        if error.message != control.ABAC_REFUSAL:
            raise
        _write_access_tags(session, name, present, tags)


def _write_access_tags(session: ApplySession, name: str, present: Table, tags: headers.Tags) -> None:
    """Tags that control access are changed one by one, with the permissions of S3 Control."""
    account = {control.ACCOUNT_HEADER: session.account.account_id}
    if changed := {key: value for key, value in tags.items() if present.get(key) != value}:
        session.write_s3("TagResource", name, control.tag_request(changed), account)
    if removed := present.keys() - tags.keys():
        session.write_s3("UntagResource", name, headers=account, query=control.untag_query(sorted(removed)))


# --- rules


def _read_lifecycle(session: ApplySession, name: str) -> Any:
    return session.read_table("GetBucketLifecycleConfiguration", name, LIFECYCLE_GRAMMAR).get("rules", [])


def _lifecycle_rule(rule: Table) -> Table:
    given = set(map(fold, rule))
    status = {} if fold("status") in given else {"status": "Enabled"}
    if not given & {"filter", "prefix"}:
        raise InvalidDeclaration('a rule needs a filter, such as { prefix = "tmp/" }; filter = {} selects every object')
    return {**status, **rule}


def _write_lifecycle(session: ApplySession, name: str, _: Any, declared: Any) -> None:
    rules = rule_list(declared)
    if not rules:
        session.write_s3("DeleteBucketLifecycle", name)
        return
    document_of(LIFECYCLE_GRAMMAR, {"rules": rules})  # a misspelled filter is reported as such, not as missing
    document = document_of(LIFECYCLE_GRAMMAR, {"rules": [_lifecycle_rule(rule) for rule in rules]})
    _, present = session.read_s3("GetBucketLifecycleConfiguration", name)
    kept = {_MINIMUM_SIZE: present[_MINIMUM_SIZE]} if _MINIMUM_SIZE in present else {}
    session.write_s3("PutBucketLifecycleConfiguration", name, document, kept)


def _write_cors(session: ApplySession, name: str, _: Any, declared: Any) -> None:
    if rules := rule_list(declared):
        session.write_s3("PutBucketCors", name, document_of(CORS_GRAMMAR, {"cors_rules": rules}))
    else:
        session.write_s3("DeleteBucketCors", name)


def _write_website(session: ApplySession, name: str, _: Any, declared: Any) -> None:
    if declared is False or declared == {}:
        session.write_s3("DeleteBucketWebsite", name)
    else:
        session.write_s3("PutBucketWebsite", name, document_of(WEBSITE_GRAMMAR, declared))


def _write_logging(session: ApplySession, name: str, _: Any, declared: Any) -> None:
    enabled = {} if declared is False or declared == {} else {"logging_enabled": declared}
    session.write_s3("PutBucketLogging", name, document_of(LOGGING_GRAMMAR, enabled))


def _read_notifications(session: ApplySession, name: str) -> list[Table]:
    document, _ = session.read_s3("GetBucketNotificationConfiguration", name)
    rules: list[Table] = []
    for kind, rule in NOTIFICATION_GRAMMAR.parse_stored(document).items:
        assert isinstance(rule, XmlNode)
        if kind == EVENT_BRIDGE:
            rules.append({"event_bridge": True})
            continue
        keys = (rule.node("Filter") or XmlNode(())).node("S3Key") or XmlNode(())
        sides = {side.text("Name").lower(): side.text("Value") for side in keys.nodes("FilterRule")}
        target = rule.text(TARGET_ELEMENTS[kind])
        rules.append({"id": rule.text("Id"), "target": target, "events": rule.texts("Event"), **sides})
    return rules


def _element(tag: str, text: str) -> str:
    return f"<{tag}>{escape(text)}</{tag}>"


def _notification_markup(value: Table) -> str:
    rule = table(value, id=str, target=str, events=list, prefix=str, suffix=str, event_bridge=bool)
    if rule == {"event_bridge": True}:
        return f"<{EVENT_BRIDGE}/>"
    if not rule.get("target") or not rule.get("events") or "event_bridge" in rule:
        raise InvalidDeclaration("a rule needs target and events, or only event_bridge = true")
    kind = _RULE_OF_SERVICE.get([*rule["target"].split(":"), "", ""][2], "QueueConfiguration")
    sides = "".join(
        f"<FilterRule>{_element('Name', side)}{_element('Value', rule[side])}</FilterRule>"
        for side in ("prefix", "suffix")
        if side in rule
    )
    parts = [
        _element("Id", rule["id"]) if "id" in rule else "",
        _element(TARGET_ELEMENTS[kind], rule["target"]),
        *(_element("Event", event) for event in strings(rule["events"])),
        f"<Filter><S3Key>{sides}</S3Key></Filter>" if sides else "",
    ]
    return f"<{kind}>{''.join(parts)}</{kind}>"


def _write_notifications(session: ApplySession, name: str, _: Any, declared: Any) -> None:
    rules = "".join(map(_notification_markup, rule_list(declared)))
    document = f"<NotificationConfiguration>{rules}</NotificationConfiguration>"
    session.write_s3("PutBucketNotificationConfiguration", name, document.encode("utf-8", "replace"))


def _read_schedules(session: ApplySession, name: str) -> list[Table]:
    """The permission is needed only for a bucket that has schedules, so that exports without it keep working."""
    if SCHEDULES_CONFIG not in session.admin("GetBucket", bucket=name)["configurations"]:
        return []
    found = session.admin("GetSnapshotSchedules", bucket=name)["schedules"]
    return [{key: value for key, value in each.items() if value} for each in found]


def _schedule(rule: Table) -> Table:
    """The rule as `_read_schedules` returns it."""
    given = table(rule, every=str, keep=str, locked=bool)
    found: dict[str, Any] = {}
    for key in ("every", "keep"):
        try:
            found[key] = duration_text(parse_duration(given.get(key, "")))
        except ValueError as error:
            raise InvalidDeclaration(f"{key} {error}") from None
    return found | ({"locked": True} if given.get("locked") else {})


def _write_schedules(session: ApplySession, name: str, present: list[Table], declared: Any) -> None:
    wanted = [_schedule(rule) for rule in rule_list(declared)]
    intervals, keeps = {each["every"] for each in wanted}, {each["every"]: each["keep"] for each in present}
    if len(intervals) < len(wanted):
        raise InvalidDeclaration("two schedules have the same interval; keep one of them")

    def growth_ms(rule: Table) -> int:
        return parse_duration(rule["keep"]) - (parse_duration(keeps[rule["every"]]) if rule["every"] in keeps else 0)

    # Reductions come first, so that no step exceeds the limit on the snapshots that all schedules keep.
    for every in sorted(keeps.keys() - intervals):
        session.admin("DeleteSnapshotSchedule", bucket=name, every=every)
    for rule in sorted((each for each in wanted if each not in present), key=growth_ms):
        body = {key: value for key, value in rule.items() if key != "every"}
        session.admin("PutSnapshotSchedule", body, bucket=name, every=rule["every"])


def _reader(operation: str, grammar: Grammar, key: str, absent: Any) -> Callable[[ApplySession, str], Any]:
    return lambda session, name: session.read_table(operation, name, grammar).get(key, absent)


BUCKETS: Final = Section(
    "bucket",
    _names,
    _ensure,
    (
        REPLICATION_REMOVAL,
        single("versioning", _read_versioning, _write_versioning),
        single("object_lock", _read_lock, _write_lock),
        single("encryption", _read_encryption, _write_encryption, explicit=True),
        single("quota", _read_quota, _write_quota),
        single("tags", _read_tags, _write_tags),
        single("ownership", _read_ownership, _write_ownership, explicit=True),
        single("public_access_block", _read_block, _write_block, explicit=True),
        Setting(("policy", "public_prefixes"), _read_policy, _write_policy),
        single("lifecycle", _read_lifecycle, _write_lifecycle),
        single("snapshots", _read_schedules, _write_schedules),
        single("cors", _reader("GetBucketCors", CORS_GRAMMAR, "cors_rules", []), _write_cors),
        single(
            "website",
            lambda session, name: session.read_table("GetBucketWebsite", name, WEBSITE_GRAMMAR),
            _write_website,
        ),
        single("notifications", _read_notifications, _write_notifications),
        single(
            "logging", _reader("GetBucketLogging", LOGGING_GRAMMAR, "logging_enabled", {}), _write_logging, late=True
        ),
        REPLICATION,
    ),
    _complete,
)
