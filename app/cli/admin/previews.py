"""The requests and output of `zapfs admin lifecycle preview` and `zapfs admin bucket access`."""

from collections.abc import Mapping
from typing import Any, Final

from app.cli.admin.spec import read_file
from app.cli.output import format_fields, format_harm, format_size, format_table
from app.core.typed_text import decode_text, parse_json

_EFFECTS: Final = {
    "expire": "delete",
    "hide": "add a delete marker",
    "expire-noncurrent": "delete noncurrent versions",
    "remove-marker": "remove delete markers",
    "transition": "move to {storage_class}",
    "abort-upload": "abort uploads",
}
_ACTIONS: Final = ("list", "read", "write", "delete")

_BACKUPS: Final = (
    "backups are not checked: once the key is destroyed, the objects that it encrypts in a backup cannot be restored "
    "into this installation. Only a whole restore of a backup from before the destruction brings them back. The last "
    "such server backup is kept for 30 days if objects still need the key; the others are pruned as usual"
)


def lifecycle_rules(given: Mapping[str, Any]) -> Mapping[str, Any]:
    """The rules in the named file, JSON or XML. Raises OSError, ValueError."""
    if not given.get("rules"):
        return {}
    text = read_file(given["rules"], decode_text)
    if text.lstrip().startswith("<"):
        return {"configuration": text}
    try:
        return {"configuration": parse_json(text)}
    except ValueError as error:
        raise ValueError(f"{given['rules']} is neither valid JSON nor XML: it {error}") from error


def format_effects(response: Mapping[str, Any]) -> list[str]:
    """What lifecycle rules would do, a line for each rule and action."""
    least = "" if response["complete"] else "at least "
    rows = [
        {
            "rule": effect["rule"],
            "action": _EFFECTS[effect["action"]].format_map(effect),
            "count": f"{least}{effect['count']:,}",
            "size": format_size(effect["bytes"]),
            "examples": ", ".join(effect["examples"][:2]),
        }
        for effect in response["effects"]
    ]
    lines = format_table(rows) if rows else ["The rules currently affect no objects."]
    return (
        lines
        if response["complete"]
        else [*lines, f"The counts cover only the first {response['checked']:,} versions."]
    )


def format_access(response: Mapping[str, Any]) -> list[str]:
    """Who may do what, with the change that another policy makes; or where the policy is faulty."""
    if fault := response["fault"]:
        return [f"line {fault['line']}, column {fault['column']}: {fault['message']}"]
    rows = [
        {
            "principal": f"{one['kind']} {one['name']}".strip(),
            **{name: _change(one["now"][name], one["after"][name]) for name in _ACTIONS},
        }
        for one in response["access"]
    ]
    warnings = [
        *(["This policy would prevent you from changing the policy again."] if response["locks_out"] else []),
        *(
            ["The bucket's public access block rejects this policy because it is public."]
            if response["refused"]
            else []
        ),
    ]
    return [*format_table(rows), *warnings]


def _change(now: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    before, then = _extent(now), _extent(after)
    return before if before == then else f"{before} -> {then}"


def _extent(extent: Mapping[str, Any]) -> str:
    return " ".join((extent["kind"], ", ".join(extent["patterns"]))).strip()


def format_key_deletion(response: Mapping[str, Any]) -> list[str]:
    """The response to the deletion of a KMS key. Releases up to 0.3.0 send only the key."""
    harm = format_harm(response.get("harm", ()))
    if not all(each["complete"] for each in response.get("harm", ())):
        harm.append(
            "the check is incomplete: without --allow unreadable, the key is destroyed only after a full scan has "
            "found it unused; `zapfs admin check` reports a deletion that waits"
        )
    if response.get("dry_run"):
        return ["dry run, nothing was changed", *(harm or ["no object is encrypted with the key"]), _BACKUPS]
    fields = {name: value for name, value in response.items() if name not in ("dry_run", "harm")}
    return [*format_fields(fields), *harm, _BACKUPS]


def refused_harm(response: Mapping[str, Any]) -> str:
    """The failure of a dry run whose command would be refused; otherwise ""."""
    return "" if all(each["allowed"] for each in response.get("harm", ())) else "the command would be refused"
