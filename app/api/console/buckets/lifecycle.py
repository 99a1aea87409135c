"""The lifecycle rule editor, with a preview of the actions that are currently due."""

from collections import defaultdict
from datetime import datetime
from itertools import count
from typing import Any

from botocore.exceptions import ClientError
from flask import request

from app.api.console import edits
from app.api.console.buckets import lifecycle_rules as rules
from app.api.console.buckets.bucket_fields import WrongField, of_bucket
from app.api.console.buckets.bucket_kinds import read_s3
from app.api.console.context import ApiError, ConsoleContext
from app.core.s3.lifecycle import CLASSES_BY_COLDNESS


@of_bucket
def show_rules(console: ConsoleContext, bucket: str) -> Any:
    """All rules; with ?rule=ID the form for one, with ?rule= the form for a new one."""
    document = _read(console, bucket)
    edits.remember(document)
    found = document["Rules"]
    if "rule" not in request.args:
        return _page(console, bucket, found)
    chosen = next((rule for rule in found if rule["ID"] == request.args["rule"]), None)
    form = {"enabled": "on"} if chosen is None else rules.form_of(chosen)
    return _page(console, bucket, found, form, before="" if chosen is None else chosen["ID"])


@of_bucket
def save_rules(console: ConsoleContext, bucket: str) -> Any:
    """Store a rule, remove one, or switch one on or off."""
    document = _read(console, bucket)
    found, before = document["Rules"], request.form.get("before", "")
    form = None if {"switch", "remove"} & request.form.keys() else request.form
    try:
        edits.require_unchanged(document)
    except ApiError as conflict:
        before = before if any(rule["ID"] == before for rule in found) else ""  # deleted meanwhile
        return _page(console, bucket, found, form, before, WrongField("", conflict.message))
    if form is not None and not all(rules.fits_form(rule) for rule in found if rule["ID"] == before):
        return _page(console, bucket, found, form, before)
    if "switch" in request.form:
        changed = [_switched(rule) if rule["ID"] == request.form["switch"] else rule for rule in found]
    elif "remove" in request.form:
        changed = [rule for rule in found if rule["ID"] != request.form["remove"]]
    else:
        try:
            changed = _with(found, before, rules.rule_of(request.form))
        except WrongField as wrong:
            return _page(console, bucket, found, request.form, before, wrong)
    try:
        if changed != found:
            _store(console, bucket, {**document, "Rules": changed})
    except ClientError as error:
        return _page(console, bucket, found, form, before, WrongField("", error.response["Error"]["Message"]))
    return console.go(f"/console/buckets/{bucket}/settings/lifecycle", "bucket_lifecycle_saved")


@of_bucket
def preview_rules(console: ConsoleContext, bucket: str) -> Any:
    """The part of the page that shows what the rules would do, with the one being typed if there is one. It may take as
    long as PREVIEW_SECONDS_MAX, so pages ask for it when they are shown."""
    document = _read(console, bucket)
    changed = document["Rules"]
    try:
        if "before" in request.form:
            changed = _with(changed, request.form["before"], rules.rule_of(request.form))
    except WrongField:
        return console.page("buckets/effects.html", effects=None, unfinished=True)
    effects = _preview(console, bucket, {**document, "Rules": changed})
    return console.page("buckets/effects.html", effects=effects, unfinished=False)


def _page(
    console: ConsoleContext,
    bucket: str,
    found: list[rules.Rule],
    form: rules.Form | None = None,
    before: str = "",
    wrong: WrongField | None = None,
) -> Any:
    chosen = next((rule for rule in found if rule["ID"] == before), None)
    return console.page(
        "buckets/lifecycle.html",
        bucket=bucket,
        rules=[(rule, rules.scope(rule), rules.deeds(rule)) for rule in found],
        form=None if form is None else defaultdict(str, form.items()),
        before=before,
        moves=range(rules.MOVES),
        fits=chosen is None or rules.fits_form(chosen),
        classes=CLASSES_BY_COLDNESS[1:],
        wrong=wrong,
        refused=wrong.message if wrong and not wrong.name else "",
    )


def _preview(console: ConsoleContext, bucket: str, document: rules.Rule) -> Any:
    """None for users who may not know it."""
    try:
        return console.admin("POST", f"/v1/buckets/{bucket}/lifecycle-preview", {"configuration": _plain(document)})
    except ApiError as error:
        if error.status != 403:
            raise
        return None


def _plain(value: Any) -> Any:
    """Without datetimes, which JSON does not have."""
    if isinstance(value, dict):
        return {name: _plain(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    return value.isoformat() if isinstance(value, datetime) else value


def _with(found: list[rules.Rule], before: str, rule: rules.Rule) -> list[rules.Rule]:
    """The rules with one changed or added. One without a name is called by its objects."""
    names = [one["ID"] for one in found]
    about = rules.scope(rule)[:200]
    free = (name for number in count(1) if (name := about if number == 1 else f"{about} {number}") not in names)
    rule = rule if "ID" in rule else {"ID": before or next(free), **rule}
    if not before:
        return [*found, rule]
    return [rule if one["ID"] == before and not rules.means_the_same(rule, one) else one for one in found]


def _switched(rule: rules.Rule) -> rules.Rule:
    return {**rule, "Status": "Disabled" if rule["Status"] == "Enabled" else "Enabled"}


def _read(console: ConsoleContext, bucket: str) -> rules.Rule:
    found: rules.Rule = {"Rules": [], **read_s3("get_bucket_lifecycle_configuration")(console, bucket)}
    return found


def _store(console: ConsoleContext, bucket: str, document: rules.Rule) -> None:
    if not document["Rules"]:
        console.s3.delete_bucket_lifecycle(Bucket=bucket)
        return
    minimum = document.get("TransitionDefaultMinimumObjectSize")
    console.s3.put_bucket_lifecycle_configuration(
        Bucket=bucket,
        LifecycleConfiguration={"Rules": document["Rules"]},
        **({"TransitionDefaultMinimumObjectSize": minimum} if minimum else {}),
    )
