"""The "My access keys" page. It uses the IAM API, which serves the users and root users of all accounts."""

from typing import Any, Final
from urllib.parse import urlencode, urlsplit

from defusedxml import ElementTree
from flask import request

from app.api.admin.console.context import ApiError, ConsoleContext, s3_error
from app.api.admin.console.people.index import People, has_own_keys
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


def show_keys(console: ConsoleContext, error: str = "") -> Any:
    """The person's access keys. `error`: why a change was refused."""
    keys, reason = [], ""
    if console.caller.identity.kind == "role":
        reason = "role"
    elif not has_own_keys(console):
        reason = "managed"
    else:
        try:
            keys = [_key(member) for member in _ask(console, "ListAccessKeys").iter(f"{_IAM}member")]
        except ApiError as refused:
            reason, error = "refused", refused.message
    acts = console.caller.session.acts.access_key if console.caller.session else ""
    people = People(console, "")
    return people.page("own_keys.html", keys=keys, used=people.last_used(), reason=reason, error=error, used_now=acts)


def change_keys(console: ConsoleContext) -> Any:
    """Do what a button of the page says (`do`), with the access key `which`."""
    action, which = request.form.get("do", ""), request.form.get("which", "")
    try:
        if action == "new_key":
            made = _ask(console, "CreateAccessKey").find(f".//{_IAM}AccessKey")
            return People(console, "").page("key.html", key=_key(made), holder=console.name, kind="own")
        if action in _CHANGES:
            name, parameters = _CHANGES[action]
            _ask(console, name, AccessKeyId=which, **parameters)
    except ApiError as refused:
        return show_keys(console, refused.message)
    return console.go("/console/people/keys", "people_changed")


def _key(element: Any) -> dict[str, str]:
    """An access key as the admin API writes it. `secret_key`: "" except for a new one."""
    names = {"access_key": "AccessKeyId", "status": "Status", "created": "CreateDate", "secret_key": "SecretAccessKey"}
    return {name: element.findtext(f"{_IAM}{tag}") or "" for name, tag in names.items()}


def _ask(console: ConsoleContext, action: str, **parameters: str) -> Any:
    """The XML that IAM returns. Raises ApiError, Unavailable."""
    address = console.parts.nodes.s3()
    body = urlencode({"Version": _VERSION, "Action": action, **parameters}).encode()
    access_key, secret, token, _ = console.key
    credentials = sigv4.Credentials(access_key, secret, console.parts.region, "iam")
    headers = {
        "host": urlsplit(address.url).netloc,
        "content-type": "application/x-www-form-urlencoded",
        "x-amz-security-token": token,
    }
    signed = sigv4.sign(credentials, "POST", "/", headers, console.parts.now_ms() / 1000, sigv4.body_sha256(body))
    sent = {**signed, **console.viewer_headers(), "content-length": str(len(body))}
    response = console.parts.http.send(address, "POST", "/", sent, body)
    try:
        document = response.read(MIB)
    finally:
        response.close()
    if response.status >= 400:
        raise s3_error(response.status, document, response.headers.get("x-amz-request-id", ""))
    return ElementTree.fromstring(document)
