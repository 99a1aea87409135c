"""The Health section: conditions, silences and unreadable objects. Manual: docs/reference/health.md"""

from collections.abc import Iterable
from typing import Any, Final
from urllib.parse import urlencode

from flask import g, request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.operations.forms import chosen_action, refusals_shown_on, text
from app.api.console.texts import say
from app.core.durations import parse_duration
from app.core.health.causes import explain
from app.core.health.conditions import READS, WRITES, Condition
from app.core.health.silences import SILENCEABLE
from app.core.health.verdict import Verdict
from app.core.limits import REASON_CHARS_MAX

_TABS: Final = {"conditions": ("/health", "GetHealth"), "losses": ("/health/losses", "ListLosses")}
"""Name -> the path of the page, and the action that it needs."""
_ACKNOWLEDGED_PAGES_MAX: Final = 40  # of SWEEP_ROWS versions each, for one press of the button


def _tabs(console: ConsoleContext) -> list[tuple[str, str]]:
    return [(path, say(f"health.tab.{name}")) for name, (path, action) in _TABS.items() if console.may(action)]


def is_visible(console: ConsoleContext) -> bool:
    """Whether the user may see a page of the section."""
    return bool(_tabs(console))


def show_conditions(console: ConsoleContext) -> Any:
    """The same facts as `zapfs admin check`."""
    if not console.may("GetHealth") and console.may("ListLosses"):
        return console.go("/console/health/losses")
    response = console.admin("GET", "/v1/health")
    verdict = Verdict.from_json(response)
    return console.page(
        "health/conditions.html",
        tabs=_tabs(console),
        verdict=verdict,
        findings=explain(verdict.conditions),
        access={"reads": verdict.access(READS), "writes": verdict.access(WRITES)},
        silences=response["silences"],
        choices=_silence_choices(verdict.conditions),
        reason_max=REASON_CHARS_MAX,
    )


def _silence_choices(conditions: Iterable[Condition]) -> list[tuple[str, str]]:
    """(CODE[:SUBJECT], label) of each silence that would cover one of the conditions."""
    choices: dict[str, str] = {}
    for condition in conditions:
        if condition.severity not in SILENCEABLE:
            continue
        if condition.subject:
            name = f"{condition.code}:{condition.subject}"
            choices[name] = name
            choices[condition.code] = say("health.silence.all_subjects", code=condition.code)
        else:
            choices.setdefault(condition.code, condition.code)
    return list(choices.items())


@refusals_shown_on(show_conditions)
def change_silences(console: ConsoleContext) -> Any:
    """Begin or end the silence that the field `which` names as CODE[:SUBJECT]."""
    action = chosen_action("silence", "unsilence")
    code, _, subject = request.form.get("which", "").partition(":")
    content: dict[str, Any] = {"code": code, "subject": subject}
    if action == "silence":
        content |= {"reason": _reason(), "duration_ms": _duration_ms()}
    console.admin("POST", f"/v1/health/{action}", content)
    return console.go("/console/health", f"health_{action}")


def _reason() -> str:
    if not text("reason"):
        raise ApiError(400, "InvalidInput", say("health.no_reason"))
    return text("reason")


def _duration_ms() -> int:
    """0 for a silence that does not expire."""
    try:
        return parse_duration(text("duration")) if text("duration") else 0
    except ValueError as error:
        raise ApiError(400, "InvalidInput", say("health.silence.wrong_duration", cause=error)) from None


def _selection() -> dict[str, str]:
    """The filter in the page's address. Blanks can be part of a key, but not of a bucket's name."""
    return {"bucket": request.args.get("bucket", "").strip(), "prefix": request.args.get("prefix", "")}


def show_losses(console: ConsoleContext) -> Any:
    """One page of the unreadable object versions, or of the acknowledged ones."""
    query = _selection() | {"acknowledged": "true" if request.args.get("acknowledged") == "true" else ""}
    try:
        losses = console.admin("GET", f"/v1/losses?{urlencode(query | {'after': request.args.get('after', '')})}")
    except ApiError as error:
        if error.code != "NoSuchBucket":
            raise
        g.refused = say("health.losses.no_bucket", name=query["bucket"][:80])
        losses = None
    return console.page(
        "health/losses.html", tabs=_tabs(console), query=query, losses=losses, reason_max=REASON_CHARS_MAX
    )


@refusals_shown_on(show_losses)
def acknowledge_losses(console: ConsoleContext) -> Any:
    """Acknowledge the losses that the filter selects. Those of all buckets need the field `all`."""
    selection = _selection()
    content = {**selection, "all": "all" in request.form, "reason": _reason()}
    after = ""
    for _ in range(_ACKNOWLEDGED_PAGES_MAX):
        after = console.admin("POST", f"/v1/losses/acknowledge?{urlencode({'after': after})}", content)["next"]
        if not after:
            return console.go(f"/console/health/losses?{urlencode(selection)}", "losses_acknowledged")
    raise ApiError(409, "Incomplete", say("health.losses.more_remain"))
