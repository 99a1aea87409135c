"""The "My access keys" page. It uses the IAM API, which serves the users and root users of all accounts."""

from typing import Any, Final
from urllib.parse import urlencode, urlsplit

from defusedxml import ElementTree
from flask import request

from app.api.admin.console.people.index import People
from app.api.admin.console.visit import ApiError, Visit, s3_error
from app.core.auth import sigv4
from app.core.limits import MIB

_VERSION: Final = "2010-05-08"
_IAM: Final = f"{{https://iam.amazonaws.com/doc/{_VERSION}/}}"
_CHANGES: Final = {
    "disable_key": ("UpdateAccessKey", {"Status": "Inactive"}),
    "enable_key": ("UpdateAccessKey", {"Status": "Active"}),
    "drop_key": ("DeleteAccessKey", {}),
}
"""What the buttons of the page do."""


def show_keys(visit: Visit, error: str = "") -> Any:
    """The person's access keys. `error`: why a change was refused."""
    keys, reason = [], ""
    if visit.caller.identity.kind == "role":
        reason = "role"
    else:
        try:
            keys = [_key(member) for member in _ask(visit, "ListAccessKeys").iter(f"{_IAM}member")]
        except ApiError as refused:
            reason, error = "refused", refused.message
    acts = visit.caller.session.acts.access_key if visit.caller.session else ""
    people = People(visit, "")
    return people.page("own_keys.html", keys=keys, used=people.last_used(), reason=reason, error=error, used_now=acts)


def change_keys(visit: Visit) -> Any:
    """Do what a button of the page says (`do`), with the access key `which`."""
    action, which = request.form.get("do", ""), request.form.get("which", "")
    try:
        if action == "new_key":
            made = _ask(visit, "CreateAccessKey").find(f".//{_IAM}AccessKey")
            return People(visit, "").page("key.html", key=_key(made), holder=visit.name, kind="own")
        if action in _CHANGES:
            name, parameters = _CHANGES[action]
            _ask(visit, name, AccessKeyId=which, **parameters)
    except ApiError as refused:
        return show_keys(visit, refused.message)
    return visit.go("/console/people/keys", "people_changed")


def _key(element: Any) -> dict[str, str]:
    """An access key as the admin API writes it. `secret_key`: "" except for a new one."""
    names = {"access_key": "AccessKeyId", "status": "Status", "created": "CreateDate", "secret_key": "SecretAccessKey"}
    return {name: element.findtext(f"{_IAM}{told}") or "" for name, told in names.items()}


def _ask(visit: Visit, action: str, **parameters: str) -> Any:
    """The XML that IAM answers. Raises ApiError, Unavailable."""
    address = visit.parts.nodes.s3()
    body = urlencode({"Version": _VERSION, "Action": action, **parameters}).encode()
    access_key, secret, token, _ = visit.key
    credentials = sigv4.Credentials(access_key, secret, visit.parts.region, "iam")
    headers = {
        "host": urlsplit(address.url).netloc,
        "content-type": "application/x-www-form-urlencoded",
        "x-amz-security-token": token,
    }
    signed = sigv4.sign(credentials, "POST", "/", headers, visit.parts.now_ms() / 1000, sigv4.body_sha256(body))
    sent = {**signed, **visit.viewer_headers(), "content-length": str(len(body))}
    answer = visit.parts.http.send(address, "POST", "/", sent, body)
    try:
        document = answer.read(MIB)
    finally:
        answer.close()
    if answer.status >= 400:
        raise s3_error(answer.status, document, answer.headers.get("x-amz-request-id", ""))
    return ElementTree.fromstring(document)
