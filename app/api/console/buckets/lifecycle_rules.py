"""Converts a lifecycle rule between its S3 representation and form fields, and summarizes it as text."""

import json
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from app.api.console import formats
from app.api.console.buckets.bucket_fields import WrongField, parse_number, parse_pairs, parse_size, written_pairs
from app.api.console.edits import fits_input
from app.api.console.texts import say
from app.core.errors import S3Error
from app.core.s3.lifecycle import document_of_json, normalize_lifecycle
from app.core.sizes import exact_size

Rule = dict[str, Any]
Form = Mapping[str, str]
MOVES: Final = 3
"""Transitions that a form has room for. Rules with more are edited as XML."""
_FIELDS: Final = (
    "expire_days",
    "expire_date",
    "expire_markers",
    "old_days",
    "old_keep",
    "abort_days",
    *(f"{kind}_days_{row}" for row in range(MOVES) for kind in ("move", "old_move")),
    "prefix",
    "tags",
    "above",
    "below",
    "name",
)


# --- fields


def rule_of(form: Form) -> Rule:
    """The rule in a form. Raises WrongField for what S3 refuses, with S3's reason, at the field that must be
    corrected."""
    rule = _rule(form)
    if refusal := _refusal(rule):
        for name in _FIELDS:
            if form.get(name) and _causes_error(form, name):
                raise WrongField(name, refusal)
        raise WrongField("", refusal)
    return rule


def _refusal(rule: Rule) -> str:
    try:
        normalize_lifecycle(document_of_json({"Rules": [rule]}), lambda name: bool(name))
    except S3Error as error:
        return error.reason if error.code == "MalformedXML" and error.reason else error.message
    return ""


def _causes_error(form: Form, name: str) -> bool:
    """Whether the rule is valid, or at least refused for another reason, without one field. The days of a move go with
    its class."""
    try:
        left = _refusal(_rule({**form, name: "", name.replace("_days_", "_class_"): ""}))
    except WrongField:
        return False
    return left != _refusal(_rule(form))


def _rule(form: Form) -> Rule:
    rule: Rule = {"Status": "Enabled" if form.get("enabled") else "Disabled", "Filter": _filter(form)}
    rule |= {"ID": form["name"].strip()} if form.get("name", "").strip() else {}
    rule |= _expiration(form)
    if moves := list(_moves(form, "move", "Days")):
        rule["Transitions"] = moves
    if form.get("old_days") or form.get("old_keep"):
        rule["NoncurrentVersionExpiration"] = _numbers(
            form, {"NoncurrentDays": "old_days", "NewerNoncurrentVersions": "old_keep"}
        )
        rule["NoncurrentVersionExpiration"].setdefault("NoncurrentDays", 1)
    if moves := list(_moves(form, "old_move", "NoncurrentDays")):
        rule["NoncurrentVersionTransitions"] = moves
    if form.get("abort_days"):
        rule["AbortIncompleteMultipartUpload"] = _numbers(form, {"DaysAfterInitiation": "abort_days"})
    return rule


def _numbers(form: Form, names: Mapping[str, str]) -> dict[str, int]:
    return {name: parse_number(field, form[field].strip()) for name, field in names.items() if form.get(field)}


def _filter(form: Form) -> Rule:
    parts: Rule = {}
    if form.get("prefix"):
        parts["Prefix"] = form["prefix"]
    tags = parse_pairs("tags", [line for line in form.get("tags", "").splitlines() if line.strip()])
    for name, field in (("ObjectSizeGreaterThan", "above"), ("ObjectSizeLessThan", "below")):
        if form.get(field, "").strip():
            parts[name] = parse_size(field, form[field].strip())
    listed = [{"Key": key, "Value": value} for key, value in tags.items()]
    if len(parts) + len(listed) > 1:
        return {"And": {**parts, **({"Tags": listed} if listed else {})}}
    return {"Tag": listed[0]} if listed else parts


def _expiration(form: Form) -> Rule:
    days, date = form.get("expire_days", "").strip(), form.get("expire_date", "").strip()
    if days and date:
        raise WrongField("expire_date", say("buckets.lifecycle.days_or_date"))
    if (days or date) and form.get("expire_markers"):
        raise WrongField("expire_date" if date else "expire_days", say("buckets.lifecycle.expiry_or_markers"))
    if days:
        return {"Expiration": {"Days": parse_number("expire_days", days)}}
    if date:
        return {"Expiration": {"Date": f"{date}T00:00:00Z"}}
    return {"Expiration": {"ExpiredObjectDeleteMarker": True}} if form.get("expire_markers") else {}


def _moves(form: Form, kind: str, days: str) -> Iterator[Rule]:
    for row in range(MOVES):
        name = f"{kind}_days_{row}"
        storage_class, text = form.get(f"{kind}_class_{row}", "").strip(), form.get(name, "").strip()
        date = form.get(f"{kind}_date_{row}", "")
        if not storage_class and not text:
            continue
        if not storage_class:
            raise WrongField(f"{kind}_class_{row}", say("buckets.lifecycle.class_missing"))
        when = {"Date": f"{date}T00:00:00Z"} if date and not text else {days: parse_number(name, text)}
        yield {**when, "StorageClass": storage_class}


def form_of(rule: Rule) -> dict[str, str]:
    """The fields of a rule."""
    expiration, old = rule.get("Expiration", {}), rule.get("NoncurrentVersionExpiration", {})
    conditions = _conditions(rule)
    form = {
        "name": rule.get("ID", ""),
        "enabled": "on" if rule.get("Status") == "Enabled" else "",
        "prefix": conditions.get("Prefix", ""),
        "tags": "\n".join(written_pairs({tag["Key"]: tag["Value"] for tag in conditions.get("Tags", [])})),
        "above": _size(conditions.get("ObjectSizeGreaterThan")),
        "below": _size(conditions.get("ObjectSizeLessThan")),
        "expire_days": _text(expiration.get("Days")),
        "expire_date": _date(expiration.get("Date")),
        "expire_markers": "on" if expiration.get("ExpiredObjectDeleteMarker") else "",
        "old_days": _text(old.get("NoncurrentDays")),
        "old_keep": _text(old.get("NewerNoncurrentVersions")),
        "abort_days": _text(rule.get("AbortIncompleteMultipartUpload", {}).get("DaysAfterInitiation")),
    }
    for row, move in enumerate(rule.get("Transitions", [])):
        form |= {f"move_days_{row}": _text(move.get("Days")), f"move_class_{row}": move["StorageClass"]}
        form |= {f"move_date_{row}": _date(move.get("Date"))}
    for row, move in enumerate(rule.get("NoncurrentVersionTransitions", [])):
        form |= {f"old_move_days_{row}": _text(move["NoncurrentDays"]), f"old_move_class_{row}": move["StorageClass"]}
    return form


def fits_form(rule: Rule) -> bool:
    """Whether the rule returns from its form with the same meaning."""
    form = form_of(rule)
    try:
        one_line = fits_input(form["name"]) and fits_input(f"[{form['prefix']}]")  # a prefix keeps its spaces
        return one_line and means_the_same(_rule(form), rule)
    except WrongField:
        return False


def means_the_same(first: Rule, second: Rule) -> bool:
    """Whether two rules differ only in how S3 lets them be written."""
    return bool(_meaning(first) == _meaning(second))


def _meaning(rule: Rule) -> Any:
    conditions = {name: value for name, value in _conditions(rule).items() if name != "Tag" and value not in ("", [])}
    actions = {name: value for name, value in rule.items() if name not in ("Filter", "Prefix")}
    return json.loads(json.dumps([conditions, actions], default=lambda moment: f"{moment.astimezone(UTC):%FT%TZ}"))


def _conditions(rule: Rule) -> Rule:
    found: Rule = rule.get("Filter") or {"Prefix": rule.get("Prefix", "")}
    found = found.get("And", found)
    return {**found, "Tags": [found["Tag"]]} if "Tag" in found else found


def _text(number: int | None) -> str:
    return "" if number is None else str(number)


def _size(count: int | None) -> str:
    return "" if count is None else exact_size(count)


def _date(moment: datetime | None) -> str:
    return "" if moment is None else f"{moment.astimezone(UTC):%Y-%m-%d}"


# --- words


def scope(rule: Rule) -> str:
    """Which objects the rule is about: "logs/, more than 1 MiB"."""
    found = _conditions(rule)
    parts = [found["Prefix"]] if found.get("Prefix") else []
    parts += written_pairs({tag["Key"]: tag["Value"] for tag in found.get("Tags", [])})
    for name, key in (("ObjectSizeGreaterThan", "larger"), ("ObjectSizeLessThan", "smaller")):
        if name in found:
            parts.append(say(f"buckets.lifecycle.{key}", size=formats.size(found[name])))
    return ", ".join(parts) or say("buckets.lifecycle.everything")


def deeds(rule: Rule) -> list[str]:
    """What the rule does, a phrase for each action."""
    lines: list[str] = []
    expiration, old = rule.get("Expiration", {}), rule.get("NoncurrentVersionExpiration", {})

    def tell(key: str, days: int | None = None, **values: Any) -> None:
        after = say("buckets.lifecycle.one_day") if days == 1 else say("buckets.lifecycle.many_days", count=days)
        lines.append(say(f"buckets.lifecycle.{key}", days=after, **values))

    for move in rule.get("Transitions", []):
        key = "moved" if "Days" in move else "moved_on"
        tell(key, days=move.get("Days"), date=_date(move.get("Date")), name=move["StorageClass"])
    if expiration.get("ExpiredObjectDeleteMarker"):
        tell("markers_removed")
    elif expiration.get("ExpiredObjectAllVersions"):
        tell("all_deleted", days=expiration["Days"])
    elif expiration:
        key = "deleted" if "Days" in expiration else "deleted_on"
        tell(key, days=expiration.get("Days"), date=_date(expiration.get("Date")))
    for move in rule.get("NoncurrentVersionTransitions", []):
        tell("old_moved", days=move["NoncurrentDays"], name=move["StorageClass"])
    if old:
        kept = old.get("NewerNoncurrentVersions")
        tell("old_deleted_but" if kept else "old_deleted", days=old.get("NoncurrentDays", 0), kept=kept)
    if "AbortIncompleteMultipartUpload" in rule:
        tell("aborted", days=rule["AbortIncompleteMultipartUpload"]["DaysAfterInitiation"])
    return lines


def sentence(document: Any) -> str:
    """What the rules of a bucket do, for the list of its settings."""
    rules = [rule for rule in document.get("Rules", []) if rule["Status"] == "Enabled"]
    if not rules:
        return say("buckets.lifecycle.is_off")
    if len(rules) > 1:
        return say("buckets.lifecycle.is_several", count=len(rules))
    return f"{scope(rules[0])}: {'; '.join(deeds(rules[0]))}."
