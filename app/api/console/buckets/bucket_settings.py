"""The settings overview of a bucket, and the form page of each setting."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from botocore.exceptions import BotoCoreError, ClientError
from flask import request

from app.api.console import edits
from app.api.console.buckets.bucket_documents import WITHOUT_FORM
from app.api.console.buckets.bucket_fields import (
    HELPERS,
    Values,
    WrongField,
    are_same,
    entered,
    fit_fields,
    of_bucket,
)
from app.api.console.buckets.bucket_kinds import BY_NAME, GROUPS, SETTINGS, BucketSetting, configured
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.texts import say

_REFUSED = ("AccessDenied", "AccessForbidden")


class Summary(NamedTuple):
    """The summary of one setting in the bucket overview.

    `state`: its text is ui.state.<state>; "" for a setting that is not a switch.
    """

    state: str
    sentence: str


def _of_switches(switches: list[bool], count: int = 0) -> str:
    """Return "on" if at least `count` switches are on, "off" if none is, and otherwise "partial"."""
    return "off" if not any(switches) else "on" if sum(switches) >= count else "partial"


_STATES: Mapping[str, Callable[[Any], str]] = {
    "versioning": lambda found: {"Enabled": "on", "Suspended": "suspended"}.get(found.get("Status"), "off"),
    "lifecycle": lambda found: _of_switches([rule["Status"] == "Enabled" for rule in found.get("Rules", ())]),
    "inventory": lambda found: _of_switches([one["IsEnabled"] for one in found.get("InventoryConfigurationList", ())]),
    "public": lambda found: _of_switches([*found.get("PublicAccessBlockConfiguration", {}).values()], 4),
    **dict.fromkeys(("ownership", "tags", "profile"), lambda _: ""),
}
"""The other settings are on if they differ from a new bucket's."""


@of_bucket
def show_settings(console: ConsoleContext, bucket: str) -> Any:
    """How the bucket is set, with On or Off and a sentence for each setting."""
    about = about_bucket(console, bucket)
    readable = [one for one in SETTINGS if console.rights.setting("Get", bucket, one.subresource or one.name)]
    documents = [(one, _document(console, bucket, one, about)) for one in readable if one.visible(console)]
    summaries = {one.name: _summary(one, document) for one, document in documents if document is not None}
    groups = [(group, [one for one in SETTINGS if one.group == group and one.name in summaries]) for group in GROUPS]
    return console.page(
        "buckets/settings.html",
        bucket=bucket,
        groups=groups,
        summaries=summaries,
        about=about,
        anonymous=_anonymous_access(console, bucket),
        without_form=[kind for kind in WITHOUT_FORM if console.rights.setting("Get", bucket, kind)],
        replication=_replication(console, bucket, about),
    )


def _anonymous_access(console: ConsoleContext, bucket: str) -> str:
    """What the authorizer allows anonymous requests from the person's address; "" for users who may not ask it."""
    try:
        found = console.admin("POST", f"/v1/buckets/{bucket}/access-preview", {})["access"]
    except ApiError as error:
        if error.status != 403:
            raise
        return ""
    (extents,) = (one["now"] for one in found if one["kind"] == "everybody")
    allowed = [
        say(
            f"buckets.anonymous.{extent['kind']}",
            patterns=", ".join(extent["patterns"]),
            action=say(f"buckets.access.{action}").lower(),
        )
        for action, extent in extents.items()
        if extent["kind"] != "none"
    ]
    return say("buckets.anonymous.allowed", actions="; ".join(allowed)) if allowed else say("buckets.anonymous.denied")


def _replication(console: ConsoleContext, bucket: str, about: Mapping[str, Any] | None) -> list[Mapping[str, Any]]:
    """The replication status of each destination, for authorized users."""
    if not about or "replication" not in about["configurations"]:
        return []
    try:
        found: list[Mapping[str, Any]] = console.admin("GET", f"/v1/replication?bucket={bucket}")["routes"]
    except ApiError as error:
        if error.status != 403:
            raise
        return []
    return [route for route in found if route["active"] or route["waiting"]]


def about_bucket(console: ConsoleContext, bucket: str) -> Mapping[str, Any] | None:
    """The bucket with its usage; None for users who may not ask the admin API about it."""
    try:
        found: Mapping[str, Any] = console.admin("GET", f"/v1/buckets/{bucket}")
    except ApiError as error:
        if error.status != 403:
            raise
        return None
    return found


def _document(console: ConsoleContext, bucket: str, setting: BucketSetting, about: Mapping[str, Any] | None) -> Any:
    """None for what the person may not see. Configurations that the bucket does not have are not asked for."""
    if about and setting.stored and setting.stored not in about["configurations"]:
        return {}
    if about and setting.name == "limits":
        return about["limits"]
    try:
        return setting.read(console, bucket)
    except (ClientError, ApiError) as error:
        code = error.code if isinstance(error, ApiError) else error.response["Error"]["Code"]
        if code not in _REFUSED:
            raise
        return None


def _summary(setting: BucketSetting, document: Any) -> Summary:
    sentence = setting.sentence(document)
    if setting.name in _STATES:
        return Summary(_STATES[setting.name](document), sentence)
    return Summary("off" if sentence == setting.sentence({}) else "on", sentence)


@of_bucket
def show_setting(console: ConsoleContext, bucket: str, name: str) -> Any:
    """The form of a setting."""
    setting = _setting(name)
    document = setting.read(console, bucket)
    edits.remember(document)
    if not _fits(setting, document):
        return _declined(console, bucket, setting)
    return _page(console, bucket, setting, setting.values(document))


@of_bucket
def save_setting(console: ConsoleContext, bucket: str, name: str) -> Any:
    """Save a setting, or show the form again with the reason why not. A form that was not edited writes nothing."""
    setting = _setting(name)
    document = setting.read(console, bucket)
    if not _fits(setting, document):
        return _declined(console, bucket, setting)
    remove = setting.remove if "remove" in request.form else None
    try:
        edits.require_unchanged(document)
        values = {} if remove else entered(setting.fields)
    except WrongField as wrong:
        return _page(console, bucket, setting, typed(setting), wrong)
    except ApiError as conflict:
        return _page(console, bucket, setting, typed(setting), WrongField("", conflict.message))
    edited = setting.entries is not None or not are_same(setting.fields, values, setting.values(document))
    if remove is not None:
        remove(console, bucket, request.form["remove"])
    elif edited and (refused := save_or_show(console, bucket, setting, values)):
        return refused
    path = f"/console/buckets/{bucket}/settings"
    return console.go(path if setting.entries is None else f"{path}/{name}", "bucket_setting_saved")


def _fits(setting: BucketSetting, document: Any) -> bool:
    return setting.fits(document) and fit_fields(setting.fields, setting.values(document))


def _declined(console: ConsoleContext, bucket: str, setting: BucketSetting) -> Any:
    return console.page("buckets/declined.html", bucket=bucket, name=setting.name, subresource=setting.subresource)


def save_or_show(console: ConsoleContext, bucket: str, setting: BucketSetting, values: Values) -> Any:
    """Save a setting. Returns None, or the form with what was refused and why."""
    assert setting.save is not None  # _setting has checked it, and those of new buckets have it
    try:
        setting.save(console, bucket, values)
    except WrongField as wrong:
        return _page(console, bucket, setting, values, wrong)
    except ClientError as error:
        return _page(console, bucket, setting, values, WrongField("", error.response["Error"]["Message"]))
    except (ApiError, BotoCoreError) as error:
        return _page(console, bucket, setting, values, WrongField("", str(getattr(error, "message", error))))
    return None


def typed(setting: BucketSetting, prefix: str = "") -> dict[str, Any]:
    """The submitted field values, for redisplaying a form."""
    lists = ("lines", "checks")
    return {
        field.name: request.form.getlist(prefix + field.name)
        if field.kind in lists
        else request.form.get(prefix + field.name, "")
        for field in setting.fields
    }


def _setting(name: str) -> BucketSetting:
    setting = BY_NAME.get(name)
    if setting is None or setting.save is None:
        raise ApiError(404, "NoSuchPage", say("site.no_such_page", path=name[:200]))
    return setting


def _page(
    console: ConsoleContext,
    bucket: str,
    setting: BucketSetting,
    values: Mapping[str, Any],
    wrong: WrongField | None = None,
) -> Any:
    return console.page(
        "buckets/form.html",
        bucket=bucket,
        name=setting.name,
        setting=setting,
        values=values,
        entries=setting.entries(setting.read(console, bucket)) if setting.entries else None,
        wrong=wrong,
        refused=wrong.message if wrong and not wrong.name else "",
        created=request.path == "/console/buckets",
        address=_website_address(console, bucket) if setting.name == "website" else "",
        **HELPERS,
    )


def _website_address(console: ConsoleContext, bucket: str) -> str:
    """Where the bucket is served as a website, "" if the server has no domain for that, or the person may not know."""
    domains = configured(console, "website_domain")
    if not domains:
        return ""
    scheme, _, rest = console.parts.s3_url(f"{bucket}.{domains[0]}").partition("://")
    return f"{scheme}://{rest}/"
