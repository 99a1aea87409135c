"""Loads the policy that decided a request, if the user may read it, and marks the deciding statement."""

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote

from botocore.exceptions import ClientError

from app.api.console.context import ApiError
from app.api.console.people.index import People, iam, steps
from app.api.console.texts import say
from app.core.cluster.state import BUILT_IN_POLICIES, BUILT_IN_POLICY_PREFIX


class Decider(NamedTuple):
    """The policy that decided a request.

    `name`: for display. `path`: of the page that shows the policy, "" without one. `pieces`: its lines, each with
    whether it is the statement that decided; empty when the person may not read it.
    """

    name: str
    path: str
    pieces: Sequence[tuple[str, bool]]


def decider(people: People, who: str, bucket: str, details: Mapping[str, Any]) -> Decider:
    """The policy of a decision. `people`: of the account of the requester; `who`: their ARN. `details`: `kind`,
    `policy` and `statement`."""
    kind, policy = details["kind"], details["policy"]
    try:
        name, path, document = _find(people, who, bucket, kind, policy)
        return Decider(name, path, marked(document, details["statement"]))
    except (ApiError, ClientError, ValueError):
        return Decider(say("access.policy.other", name=policy), "", ())


def bucket_policy_page(people: People, bucket: str) -> str:
    """The path of the page with a bucket's policy, "" for a person who may not read it."""
    try:
        people.console.s3.get_bucket_policy(Bucket=bucket)
    except ClientError as error:
        if error.response["Error"]["Code"] != "NoSuchBucketPolicy":
            return ""
    return f"/console/buckets/{quote(bucket)}/settings/policy"


def _find(people: People, who: str, bucket: str, kind: str, policy: str) -> tuple[str, str, Any]:
    """(name, path of its page, document) of a policy. Raises ApiError, ClientError; ValueError for one that cannot be
    looked up."""
    if kind == "resource":
        text = people.console.s3.get_bucket_policy(Bucket=bucket)["Policy"]
        return say("access.policy.bucket", name=bucket), bucket_policy_page(people, bucket), json.loads(text)
    if kind == "session":
        raise ValueError("session policies are part of a token")
    if kind in ("inline", "group-inline"):
        collection, holder = _holder(who)
        if kind == "group-inline":
            collection, (holder, _, policy) = "groups", policy.partition("/")
        document = people.ask("GET", iam(collection, holder, "inline-policies", policy))["document"]
        path = people.at(collection, holder, "policy", policy=policy)
        return say("access.policy.inline", name=policy, holder=holder), path, document
    name = policy.rpartition("/")[2]
    if policy.startswith(BUILT_IN_POLICY_PREFIX):
        return name, people.at("built-in-policies", name), json.loads(BUILT_IN_POLICIES[policy])
    versions = people.ask("GET", f"{iam('policies', name)}{steps('versions')}")["versions"]
    return name, people.at("policies", name), next(each["document"] for each in versions if each["default"])


def _holder(who: str) -> tuple[str, str]:
    """(users or roles, name) of an ARN."""
    kind, _, name = who.split(":", 5)[-1].partition("/")
    return ("roles", name.partition("/")[0]) if kind == "assumed-role" else (f"{kind}s", name.rpartition("/")[2])


def people_around(people: People, who: str) -> People:
    """The people of the account that an ARN names, for the operator; for others their own."""
    account_id = who.split(":")[4] if who.count(":") >= 5 else people.console.caller.account_id
    if account_id == people.console.caller.account_id or not people.console.may("ListAccounts"):
        return people
    accounts = people.console.admin("GET", "/v1/accounts")["accounts"]
    return people._replace(account=next((each["name"] for each in accounts if each["account_id"] == account_id), ""))


def marked(document: Mapping[str, Any], statement: str) -> list[tuple[str, bool]]:
    """The lines of a policy in pieces; True for the statement with this Sid or number."""
    found = document["Statement"] if isinstance(document["Statement"], list) else [document["Statement"]]
    sids = [each.get("Sid", "") for each in found]
    number = sids.index(statement) if statement in sids else int(statement) if statement.isdecimal() else -1
    others = {name: value for name, value in document.items() if name != "Statement"}
    head = "".join(
        f"\n  {json.dumps(name)}: {json.dumps(value, ensure_ascii=False)}," for name, value in others.items()
    )
    texts = [json.dumps(each, indent=2, ensure_ascii=False).replace("\n", "\n    ") for each in found]
    ends = [","] * (len(texts) - 1) + [""]
    statements = [
        (f"    {text}{end}", index == number) for index, (text, end) in enumerate(zip(texts, ends, strict=True))
    ]
    return [(f'{{{head}\n  "Statement": [', False), *statements, ("  ]\n}", False)]
