"""The "My access keys" page. External users have expiring keys of the admin API; all others use the IAM API."""

from functools import partial
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

from defusedxml import ElementTree
from flask import request

from app.api.console.context import ApiError, ConsoleContext, s3_error
from app.api.console.people.index import People, has_own_keys, iam
from app.core.auth import sigv4
from app.core.limits import MIB, OWN_KEY_DAYS, OWN_KEY_DAYS_MAX

_VERSION: Final = "2010-05-08"
_IAM: Final = f"{{https://iam.amazonaws.com/doc/{_VERSION}/}}"
_LIFETIMES: Final = (1, 7, OWN_KEY_DAYS, OWN_KEY_DAYS_MAX)  # days
_CHANGES: Final = {
    "disable_key": ("UpdateAccessKey", {"Status": "Inactive"}),
    "enable_key": ("UpdateAccessKey", {"Status": "Active"}),
    "drop_key": ("DeleteAccessKey", {}),
}
"""What the buttons of the page do."""


def show_keys(console: ConsoleContext, error: str = "") -> Any:
    """The person's access keys. `error`: why a change was refused."""
    if console.is_external and has_own_keys(console):
        return _show_expiring_keys(console, error)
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


def _show_expiring_keys(console: ConsoleContext, error: str) -> Any:
    """Offers only the lifetimes that the user's policies permit."""
    is_denied = partial(console.rights.is_denied, "admin:CreateOwnKey", "arn:aws:zapfs:::iam/own-keys")
    lifetimes = [days for days in _LIFETIMES if not is_denied({"zapfs:keydays": (str(days),)})]
    keys = console.admin("GET", iam("own-keys"))["access_keys"]
    return People(console, "").page(
        "expiring_keys.html", keys=keys, lifetimes=lifetimes, usual=OWN_KEY_DAYS, error=error
    )


def _create_key(console: ConsoleContext) -> Any:
    if not console.is_external:
        return _key(_ask(console, "CreateAccessKey").find(f".//{_IAM}AccessKey"))
    wanted = {"name": request.form.get("name", "").strip(), "days": request.form.get("days", OWN_KEY_DAYS, int)}
    return console.admin("POST", iam("own-keys"), wanted)


def change_keys(console: ConsoleContext) -> Any:
    """Do what a button of the page says (`do`), with the access key `which`."""
    action, which = request.form.get("do", ""), request.form.get("which", "")
    try:
        if action == "new_key":
            holder = console.caller.identity.name or console.name
            return People(console, "").page("key.html", key=_create_key(console), holder=holder, kind="own")
        if console.is_external and action == "drop_key":
            console.admin("DELETE", iam("own-keys", which))
        elif action in _CHANGES:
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
