"""Pages for managed policies, their versions and their attachments."""

import json
from typing import Any
from urllib.parse import quote

from flask import request

from app.api.console import edits
from app.api.console.buckets.policy_editor import policy_fault
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.people.bucket_access import bucket_access
from app.api.console.people.index import People, iam, people_of, posted_policy
from app.core.cluster.state import BUILT_IN_POLICIES
from app.core.errors import S3Error
from app.core.limits import POLICY_VERSIONS_MAX
from app.core.policy.document import IDENTITY_POLICY, parse_policy


def show_policies(console: ConsoleContext) -> Any:
    """The account's own policies with how many use them, and the built-in ones."""
    people, after = people_of(console), request.args.get("after", "")
    found = people.ask("GET", f"/v1/iam/policies?after={quote(after, safe='')}")
    built_in = [] if after else [arn.rpartition("/")[2] for arn in BUILT_IN_POLICIES]
    return people.page("policies.html", entries=found["policies"], following=found["next"], built_in=built_in)


def show_policy(console: ConsoleContext, name: str) -> Any:
    """A policy with its versions and who uses it, and the editor that adds a version."""
    return _policy_page(people_of(console), name)


def _policy_page(people: People, name: str, document: str = "", error: str = "") -> Any:
    policy = people.ask("GET", iam("policies", name))
    versions = people.ask("GET", iam("policies", name, "versions"))["versions"]
    if not document:
        edits.remember(_in_force(versions))
    shown = request.args.get("version", policy["default_version"])
    [text] = [each["document"] for each in versions if each["version"] == shown] or [{}]
    return people.page(
        "policy.html",
        policy=policy,
        versions=versions[::-1],
        shown=shown,
        document=document or json.dumps(text, indent=2, ensure_ascii=False),
        error=error,
        fault=policy_fault(document, IDENTITY_POLICY) if document else None,
    )


def _in_force(versions: list[dict[str, Any]]) -> Any:
    return next(each["document"] for each in versions if each["default"])


def show_built_in_policy(console: ConsoleContext, name: str) -> Any:
    """A policy that every account has."""
    text = BUILT_IN_POLICIES.get(f"arn:aws:iam::aws:policy/{name}")
    if text is None:
        raise ApiError(404, "NoSuchEntity", f"Policy {name[:200]} was not found.")
    return people_of(console).page("built_in_policy.html", name=name, document=json.dumps(json.loads(text), indent=2))


def show_new_policy(console: ConsoleContext, document: str = "", error: str = "") -> Any:
    """The form of a new policy."""
    document = document or json.dumps(bucket_access("BUCKET", "read"), indent=2)
    name, fault = request.form.get("name", ""), policy_fault(document, IDENTITY_POLICY) if error else None
    return people_of(console).page("new_policy.html", name=name, document=document, error=error, fault=fault)


def create_policy(console: ConsoleContext) -> Any:
    """Create a managed policy."""
    people, name, document = people_of(console), request.form["name"].strip(), posted_policy()
    try:
        people.ask("POST", "/v1/iam/policies", {"name": name, "document": document})
    except ApiError as refused:
        return show_new_policy(console, document, refused.message)
    return console.go(people.at("policies", name), "people_created")


def change_policy(console: ConsoleContext, name: str) -> Any:
    """Save a new version, put another one in force, or delete the policy."""
    people, action, document = people_of(console), request.form.get("do", ""), posted_policy()
    path = iam("policies", name)
    try:
        stored = _in_force(people.ask("GET", f"{path}/versions")["versions"])
        edits.require_unchanged(stored)
        if action == "save":
            if not edits.is_same_text(document, json.dumps(stored, indent=2, ensure_ascii=False)):
                _add_version(people, path, document)
        elif action == "use":
            people.ask("PUT", f"{path}/default", {"version": request.form["version"]})
        elif action == "delete":
            _delete(people, path)
            return console.go(people.at("policies"), "people_deleted")
    except (ApiError, S3Error) as refused:
        return _policy_page(people, name, document, refused.message)
    return console.go(people.at("policies", name), "people_changed")


def _add_version(people: People, path: str, document: str) -> None:
    """Add a version and put it in force. The oldest one makes room when there are as many as there may be."""
    parse_policy(document, IDENTITY_POLICY)  # before anything is deleted
    versions = people.ask("GET", f"{path}/versions")["versions"]
    content = {"document": document, "default": True}
    if len(versions) >= POLICY_VERSIONS_MAX:
        oldest = next(each for each in versions if not each["default"])
        people.ask("DELETE", f"{path}/versions/{oldest['version']}")
    people.ask("POST", f"{path}/versions", content)


def _delete(people: People, path: str) -> None:
    """Delete a policy after its older versions: the API deletes only what has a single one."""
    for version in people.ask("GET", f"{path}/versions")["versions"]:
        if not version["default"]:
            people.ask("DELETE", f"{path}/versions/{version['version']}")
    people.ask("DELETE", path)
