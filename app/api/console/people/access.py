"""The "Check access" page: explains or simulates an authorization decision, and suggests how to allow access."""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.people.bucket_access import bucket_names, level_of
from app.api.console.people.deciders import Decider, bucket_policy_page, decider, people_around
from app.api.console.people.index import People, iam, steps
from app.api.console.texts import say
from app.core.policy.document import OBJECT_ACTIONS

EVERYBODY: Final = "anonymous"
_BUCKETS: Final = "arn:aws:s3:::"
_ACTIONS: Final = {
    "list": "s3:ListBucket",
    "read": "s3:GetObject",
    "write": "s3:PutObject",
    "delete": "s3:DeleteObject",
}
"""The label of an action -> its name."""
_REQUEST_ID: Final = re.compile(r"[0-9A-Za-z]{8,64}", re.ASCII)
_MESSAGE: Final = re.compile(r'User: (\S+) is not authorized to perform: (\S+) on resource: "?([^"]+?)"?(?= |$)')
"""AWS's error message, which programs log."""


class Question(NamedTuple):
    """The request that an access check evaluates. `who`: an ARN, or EVERYBODY. `resource`: an ARN."""

    who: str
    action: str
    resource: str

    @property
    def name(self) -> str:
        """The display name of the principal: "reader", or "role guest"."""
        if self.who == EVERYBODY:
            return say("access.anybody")
        kind, _, name = self.who.split(":", 5)[-1].partition("/")
        if kind == "assumed-role":
            return say("access.role", name=name.partition("/")[0])
        return say("access.role", name=name.rpartition("/")[2]) if kind == "role" else name.rpartition("/")[2] or kind

    @property
    def holder(self) -> tuple[str, str]:
        """(users or roles, name) of who is asked about; ("", "") for others."""
        kind, _, name = self.who.split(":", 5)[-1].partition("/")
        if kind == "assumed-role":
            return "roles", name.partition("/")[0]
        return (f"{kind}s", name.rpartition("/")[2]) if kind in ("user", "role") else ("", "")

    @property
    def place(self) -> str:
        """Bucket and key, otherwise the whole ARN."""
        return self.resource.removeprefix(_BUCKETS)


class Explanation(NamedTuple):
    """A decision with its reasons.

    `people`: of the account of the principal being checked. `reason`: key of a text in access.toml. `level`: of access
    to a bucket that would allow it, "" if a policy has to be written. `bucket_page`: where the bucket's policy can be
    changed, "" if that is of no use. `trace`: of the request, None for a question.
    """

    question: Question
    people: People
    allowed: bool
    reason: str
    decided_by: Decider | None
    level: str
    bucket_page: str
    trace: Mapping[str, Any] | None = None


def show_access(console: ConsoleContext) -> Any:
    """The two forms, and the response to the one that was sent."""
    people, asked = (
        People(console, ""),
        {name: request.args.get(name, "").strip() for name in ("paste", "who", "bucket")},
    )
    explanation, error = None, ""
    try:
        if asked["paste"]:
            explanation = _explain(people, asked["paste"])
        elif asked["bucket"]:
            explanation = _foretell(people, _question_of_form(people))
    except ApiError as refused:
        error = refused.message
    return people.page(
        "access.html",
        found=explanation,
        error=error,
        asked=request.args,
        actions=[(name, say(f"access.may.{name}")) for name in (*_ACTIONS, "other")],
        names=[say("access.everybody"), *people.names("users"), *(f"role/{name}" for name in people.names("roles"))],
        buckets=bucket_names(people),
    )


def _question_of_form(people: People) -> Question:
    """The question that the form asks. A bucket given as an ARN is any resource."""
    what, key = request.args.get("what", "read"), request.args.get("key", "")
    action = _ACTIONS.get(what) or request.args.get("action", "").strip()
    bucket = request.args["bucket"].strip()
    resource = bucket if bucket.startswith("arn:") else _BUCKETS + bucket
    if action.lower() in OBJECT_ACTIONS and "/" not in resource:
        resource += f"/{key or '*'}"
    return Question(_arn_of(people, request.args.get("who", "").strip()), action, resource)


def _arn_of(people: People, who: str) -> str:
    """The ARN of a user, of a role as role/NAME, or of a role's session; EVERYBODY for people without an account."""
    if who.lower() in ("", EVERYBODY, say("access.everybody").lower()):
        return EVERYBODY
    if who.startswith("arn:") and ":assumed-role/" not in who:
        return who
    kind, name = Question(who, "", "").holder if who.startswith("arn:") else ("users", who)
    if name.startswith("role/"):
        kind, name = "roles", name.removeprefix("role/")
    return str(people.ask("GET", iam(kind, name))["arn"])


def _explain(people: People, text: str) -> Explanation:
    """Why a request was refused. `text`: its id, or the error message that a program got. Raises ApiError."""
    message = _MESSAGE.search(text)
    if message:
        return _foretell(people, Question(_arn_of(people, message[1]), message[2], message[3]))
    if not _REQUEST_ID.fullmatch(text):
        raise ApiError(400, "InvalidRequest", say("access.not_an_id"))
    try:
        trace = people.console.admin("GET", f"/v1/requests{steps(text)}")
    except ApiError as error:
        if error.status != 404:
            raise
        raise ApiError(404, "NoSuchEntity", say("access.no_trace")) from error
    resource = f"{_BUCKETS}{trace['bucket']}{'/' if trace['key'] else ''}{trace['key']}"
    question = Question(trace["arn"] or EVERYBODY, trace.get("action") or trace["operation"], resource)
    decision = {"kind": trace.get("policy_kind", ""), **{name: trace.get(name, "") for name in _DECIDED}}
    return _explanation(people, question, trace["decision"] == "allow", decision)._replace(trace=trace)


_DECIDED: Final = ("policy", "statement", "missing")


def _foretell(people: People, question: Question) -> Explanation:
    """The decision under the current policies. Raises ApiError."""
    content = {"principal": question.who, "action": question.action, "resource": question.resource}
    details = people.console.admin("POST", "/v1/iam/simulate", content)
    return _explanation(people, question, details["decision"] == "allowed", details)


def _explanation(people: People, question: Question, allowed: bool, details: Mapping[str, Any]) -> Explanation:
    """Explain an access decision that the admin API has returned."""
    kind, missing = details["kind"], details["missing"]
    if missing:
        reason = f"missing_{missing}"
    elif kind in ("owner", "root", "acl", "service"):
        reason = kind
    elif kind:
        reason = "allows" if allowed else "denies"
    else:
        reason = "untold"
    bucket, people = question.place.partition("/")[0], people_around(people, question.who)
    by = decider(people, question.who, bucket, details) if reason in ("allows", "denies") else None
    level = level_of(question.action) if missing == "identity" and question.resource.startswith(_BUCKETS) else ""
    page = bucket_policy_page(people, bucket) if missing == "resource" else ""
    return Explanation(question, people, allowed, reason, by, level, page)
