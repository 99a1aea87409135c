"""The status of replication, and the rules of a bucket. Manual: docs/reference/replication.md

Rules are edited in the stored XML, so that elements without a form field stay as they are.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple
from xml.etree.ElementTree import Element, SubElement, tostring

from defusedxml.ElementTree import fromstring
from flask import request

from app.api.console import edits
from app.api.console.buckets.bucket_documents import read_document
from app.api.console.buckets.bucket_fields import of_bucket
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.operations.forms import (
    chosen_action,
    if_permitted,
    refusals_shown_on,
    remote_choices,
    step,
    text,
)
from app.api.console.texts import say


class RuleView(NamedTuple):
    """What the list shows of a rule. `tagged`: its filter also has tags."""

    name: str
    enabled: bool
    prefix: str
    tagged: bool
    destination: str


def routes_of(status: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """The routes in a response of GET /v1/replication. Each gets its `state`."""
    return [{**route, "state": _state_of(route)} for route in status["routes"]]


def _state_of(route: Mapping[str, Any]) -> str:
    if route.get("failed_since_resync", route["failed"]):  # a gateway of 0.2.0 reports only the total
        return "failed"
    if route["error"] and (route["waiting"] or route.get("stopped")):
        return "stalled"
    if route["waiting"] or route["resyncing"]:
        return "sending"
    return "current" if route["active"] else "off"


def show_status(console: ConsoleContext) -> Any:
    """The backlog of every destination. ?bucket= leads to the rules of a bucket."""
    if bucket := request.args.get("bucket", "").strip():
        return console.go(f"/console/buckets{step(bucket)}/settings/replication")
    return console.page("operations/replication.html", routes=routes_of(console.admin("GET", "/v1/replication")))


@refusals_shown_on(show_status)
def resync(console: ConsoleContext) -> Any:
    """Queue the existing or the failed versions of a bucket."""
    only_failed = chosen_action("resync", "retry") == "retry"
    console.admin("POST", f"/v1/replication{step(text('which'))}/resync", {"failed": only_failed})
    return console.go("/console/replication", "replication_resync")


@of_bucket
def show_rules(console: ConsoleContext, bucket: str) -> Any:
    """The rules, their backlog if the user may see it, and the form for a new rule."""
    stored = read_document(console, f"/{bucket}?replication").decode()
    edits.remember(stored)
    status = if_permitted(console, f"/v1/replication?bucket={bucket}")
    return console.page(
        "operations/replication_rules.html",
        bucket=bucket,
        rules=[_summary(rule) for rule in _parsed(console, stored).findall("Rule")],
        routes=routes_of(status) if status else [],
        remotes=remote_choices(console),
    )


@of_bucket
@refusals_shown_on(show_rules)
def change_rules(console: ConsoleContext, bucket: str) -> Any:
    """Add a rule, or change the one at the position `which`."""
    action = chosen_action("add", "enable", "disable", "remove")
    stored = read_document(console, f"/{bucket}?replication").decode()
    edits.require_unchanged(stored)
    root = _parsed(console, stored)
    rules = {str(position): rule for position, rule in enumerate(root.findall("Rule"))}
    if action == "add":
        _append(root, "Rule", _new_rule(max((int(one.findtext("Priority") or 0) for one in rules.values()), default=0)))
    elif text("which") not in rules:
        raise ApiError(404, "NoSuchRule", say("operations.no_name"))
    elif action == "remove":
        root.remove(rules[text("which")])
    else:
        for status in rules[text("which")].findall("Status"):
            status.text = "Enabled" if action == "enable" else "Disabled"
    method, body = ("PUT", tostring(root)) if root.findall("Rule") else ("DELETE", b"")
    console.send_to_s3(method, f"/{bucket}?replication", {}, body).close()
    return console.go(f"/console/buckets/{bucket}/settings/replication", "bucket_setting_saved")


def _parsed(console: ConsoleContext, stored: str) -> Element:
    """The configuration without namespaces, or a new one. ZapFS stores the role but does not use it."""
    if not stored:
        root = Element("ReplicationConfiguration")
        _append(root, "Role", f"arn:aws:iam::{console.caller.account_id}:role/replication")
        return root
    parsed: Element = fromstring(stored)
    for element in parsed.iter():
        element.tag = element.tag.rpartition("}")[2]
    return parsed


def _summary(rule: Element) -> RuleView:
    return RuleView(
        rule.findtext("ID", ""),
        rule.findtext("Status") == "Enabled",
        rule.findtext(".//Prefix", ""),
        rule.find(".//Tag") is not None,
        rule.findtext("Destination/Bucket", ""),
    )


def _new_rule(highest_priority: int) -> Mapping[str, Any]:
    def status(field: str) -> Mapping[str, str]:
        return {"Status": "Enabled" if field in request.form else "Disabled"}

    return {
        "ID": text("name"),
        "Priority": str(highest_priority + 1),
        "Status": "Enabled",
        "Filter": {"Prefix": request.form.get("prefix", "")},
        "DeleteMarkerReplication": status("delete_markers"),
        "ExistingObjectReplication": status("existing"),
        **({"SourceSelectionCriteria": {"SseKmsEncryptedObjects": status("kms")}} if "kms" in request.form else {}),
        "Destination": {"Bucket": f"arn:aws:s3:{text('remote')}::{text('destination')}"},
    }


def _append(parent: Element, tag: str, content: str | Mapping[str, Any]) -> None:
    element = SubElement(parent, tag)
    if isinstance(content, str):
        element.text = content
        return
    for name, inner in content.items():
        _append(element, name, inner)
