"""Translates the lifecycle and notification rules of another store one by one, so that an invalid rule does not
affect the others. A translated lifecycle rule never deletes more, or earlier, than the original."""

from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element, SubElement, tostring

from app.core import limits
from app.core.errors import S3Error
from app.core.s3.compatibility import Extensions
from app.core.s3.lifecycle import normalize_lifecycle
from app.core.s3.notifications import ACCESS_EVENTS, EVENTS, normalize_notifications
from app.core.s3.xml import local_name, parse_xml

_LIFECYCLE: Final = "LifecycleConfiguration"
_NOTIFICATIONS: Final = "NotificationConfiguration"
_ELEMENTS_MAX: Final = 100 * limits.XML_ELEMENTS_MAX
_OR_SET: Final = " (minio_compatibility keeps the rule as it is)"
_SELECTION: Final = ("ID", "Status", "Filter")


class RuleTranslation(NamedTuple):
    """A rule configuration translated from a migration source.

    `document`: as stored, None if no rule is left. `changes`: rules that apply with a difference. `omissions`: rules
    and actions that do not apply at all.
    """

    document: bytes | None
    changes: list[str]
    omissions: list[str]


def error_text(error: S3Error) -> str:
    """The most specific explanation that a rejected configuration has."""
    detail = error.fields.get("ArgumentName", "") or error.reason
    if error.code == "MalformedXML" and detail:
        return detail
    return f"{error.message} ({detail})" if detail else error.message


def translate_lifecycle(
    document: bytes, is_class: Callable[[str], bool], extensions: Extensions = Extensions.OFF
) -> RuleTranslation:
    """Raises S3Error if the document as a whole is invalid."""

    def normalize(rules: Iterable[Element]) -> bytes:
        return normalize_lifecycle(tostring(_element(_LIFECYCLE, rules)), is_class, extensions)

    rules = _parse(document, _LIFECYCLE).findall("Rule")
    kept, changes, omissions = [], [], []
    for number, rule in enumerate(rules, 1):
        name = f"rule {rule.findtext('ID') or number}"
        _rewrite_filter(rule, mixed=any(each.find("Filter") is not None for each in rules))
        changes += [f"{name}: {change}" for change in _rewrite_minio_actions(rule, extensions is Extensions.ON)]
        _add_omitted_days(rule)
        accepted = [child for child in rule if child.tag in (*_SELECTION, "Prefix")]
        selection = len(accepted)
        for action in [child for child in rule if child not in accepted]:
            try:
                normalize([_element("Rule", [*accepted, action])])
                accepted.append(action)
            except S3Error as error:
                omissions.append(f"{name}: {action.tag} skipped: {error_text(error)}")
        if len(accepted) > selection:
            kept.append(_element("Rule", accepted))
    return RuleTranslation(normalize(kept) if kept else None, changes, omissions)


def _rewrite_filter(rule: Element, *, mixed: bool) -> None:
    """Give the rule's conditions the form that S3 requires. None is dropped, except for an empty prefix. `mixed`: some
    rule has a Filter, so all need one."""
    holders = [child for child in rule if child.tag == "Filter" or (mixed and child.tag == "Prefix")]
    conditions = []
    for holder in holders:
        rule.remove(holder)
        for child in holder if holder.tag == "Filter" else [holder]:
            conditions += list(child) if child.tag == "And" else [child]
    if len(conditions) > 1:
        conditions = [each for each in conditions if each.tag != "Prefix" or each.text]
    if rule.find("Prefix") is None:
        rule.append(_element("Filter", [_element("And", conditions)] if len(conditions) > 1 else conditions))


def _rewrite_minio_actions(rule: Element, keeps_extensions: bool) -> list[str]:
    """Replace MinIO's extensions with the nearest action of S3, unless they are kept. Returns the differences."""
    changes = []
    for expiration in rule.findall("Expiration"):
        for flag in expiration.findall("ExpiredObjectAllVersions"):
            if flag.text != "true":
                expiration.remove(flag)
            elif not keeps_extensions:
                expiration.remove(flag)
                changes.append(f"expires only the current version, not all; add a NoncurrentVersionExpiration{_OR_SET}")
        if len(expiration) > 1:  # an expiration by age also removes expired delete markers
            for flag in expiration.findall("ExpiredObjectDeleteMarker"):
                expiration.remove(flag)
    for expiration in rule.findall("NoncurrentVersionExpiration"):
        for older_name in expiration.findall("MaxNoncurrentVersions"):
            older_name.tag = "NewerNoncurrentVersions"
        if expiration.find("NewerNoncurrentVersions") is not None and expiration.findtext("NoncurrentDays", "0") == "0":
            for days_element in expiration.findall("NoncurrentDays"):
                expiration.remove(days_element)
            if not keeps_extensions:
                _set_text(expiration, "NoncurrentDays", "1")
                changes.append(f"surplus noncurrent versions expire after one day, not immediately{_OR_SET}")
    return changes


def _add_omitted_days(rule: Element) -> None:
    for action, days in (("Transition", "Days"), ("NoncurrentVersionTransition", "NoncurrentDays")):
        for transition in rule.findall(action):
            if transition.find(days) is None and transition.find("Date") is None:  # MinIO omits a zero
                _set_text(transition, days, "0")


def translate_notifications(
    document: bytes, arns: Collection[str], extensions: Extensions = Extensions.OFF
) -> RuleTranslation:
    """Translate the notification rules of a migration source.

    `arns`: the configured targets. Raises S3Error if the document as a whole is invalid.
    """
    kept: list[Element] = []
    stored, changes, omissions = None, [], []
    known = EVENTS | ACCESS_EVENTS if extensions is Extensions.ON else EVENTS
    for number, rule in enumerate(_parse(document, _NOTIFICATIONS), 1):
        name = f"rule {rule.findtext('Id') or number}"
        unknown = [event for event in rule.findall("Event") if (event.text or "").strip() not in known]
        for event in unknown:
            rule.remove(event)
        if unknown:
            names = [(each.text or "").strip() for each in unknown]
            advice = "" if ACCESS_EVENTS.isdisjoint(names) else " (minio_compatibility adds s3:ObjectAccessed)"
            changes.append(f"{name}: these events are not supported: {', '.join(names)}{advice}")
            if rule.find("Event") is None:
                continue
        try:
            stored = normalize_notifications(tostring(_element(_NOTIFICATIONS, [*kept, rule])), arns, extensions)
            kept.append(rule)
        except S3Error as error:
            omissions.append(f"{name}: skipped: {error_text(error)}")
    return RuleTranslation(stored, changes, omissions)


def _parse(document: bytes, root: str) -> Element:
    """Without namespaces."""
    parsed = parse_xml(document, root, _ELEMENTS_MAX)
    for element in parsed.iter():
        element.tag = local_name(element)
    return parsed


def _element(tag: str, children: Iterable[Element]) -> Element:
    made = Element(tag)
    made.extend(children)
    return made


def _set_text(parent: Element, tag: str, text: str) -> None:
    child = parent.find(tag)
    (SubElement(parent, tag) if child is None else child).text = text
