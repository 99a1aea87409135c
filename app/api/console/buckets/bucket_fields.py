"""Form fields of bucket settings, and the parsing of submitted values."""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any, Final, NamedTuple

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.edits import fits_input
from app.api.console.texts import say, texts
from app.core import sizes
from app.core.errors import S3_ERRORS

TEXT: Final = "text"
NUMBER: Final = "number"
SIZE: Final = "size"
CHECK: Final = "check"
CHOICE: Final = "choice"
CHECKS: Final = "checks"
LINES: Final = "lines"

_SPACED_EQUALS: Final = re.compile(r" =(?: |$)")
_BUCKET: Final = re.compile(r"[A-Za-z0-9._-]{1,255}", re.ASCII)

Values = Mapping[str, Any]


def of_bucket(show: Callable[..., Any]) -> Callable[..., Any]:
    """A page about a bucket, which returns 404 for what no bucket can be called: boto3 would not send it."""

    @wraps(show)
    def checked(console: ConsoleContext, bucket: str, **others: str) -> Any:
        if not _BUCKET.fullmatch(bucket):
            raise ApiError(404, "NoSuchBucket", S3_ERRORS["NoSuchBucket"][1])
        return show(console, bucket, **others)

    return checked


class WrongField(Exception):
    """A value that cannot be used. `message`: a message, shown at the field."""

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        self.name, self.message = name, message


class FormField(NamedTuple):
    """A field of a form; its label is buckets.<setting>.<name>, its hint buckets.<setting>.<name>_hint.

    `kind`: of CHOICE and CHECKS, `options` are the values, their texts buckets.<setting>.<name>_<value>, or the values
    themselves if `plain`. SIZE takes "10 GiB". LINES is a list, one item a line. `suggest`: values to choose from.
    `needed`: of TEXT, it must not be empty.
    """

    name: str
    kind: str = TEXT
    options: tuple[str, ...] = ()
    plain: bool = False
    suggest: Callable[[ConsoleContext], Sequence[str]] | None = None
    needed: bool = False


def entered(fields: Sequence[FormField], prefix: str = "") -> dict[str, Any]:
    """The values that a form sent, by the names of its fields. `prefix`: before the names in the form. Raises
    WrongField."""
    return {field.name: _value(field, f"{prefix}{field.name}") for field in fields}


def _value(field: FormField, name: str) -> Any:
    text = request.form.get(name, "").strip()
    match field.kind:
        case "check":
            return name in request.form
        case "checks":
            return [value for value in request.form.getlist(name) if value in field.options]
        case "lines":
            return [line.strip() for line in text.splitlines() if line.strip()]
        case "size":
            return parse_size(name, text)
        case "number":
            return parse_number(name, text)
    if field.needed and not text:
        raise WrongField(name, say("buckets.missing"))
    return text


def fit_fields(fields: Sequence[FormField], values: Values) -> bool:
    """Whether the fields can show the values so that `entered` reads the same ones back."""
    return all(_fits(field, values[field.name]) for field in fields if field.name in values)


def _fits(field: FormField, value: Any) -> bool:
    match field.kind:
        case "choice":
            return value in field.options
        case "checks":
            return set(value) <= set(field.options)
        case "lines":
            return all(line and fits_input(line) for line in value)
        case "text":
            return fits_input(value or "")
    return True


def are_same(fields: Sequence[FormField], first: Values, second: Values) -> bool:
    """Whether two sets of values look the same in a form."""

    def shown(values: Values) -> list[Any]:
        return [set(values.get(one.name, ())) if one.kind == CHECKS else values.get(one.name) or None for one in fields]

    return shown(first) == shown(second)


def parse_number(name: str, text: str) -> int:
    """A whole number, 0 for an empty field. Raises WrongField."""
    if text and not (text.isascii() and text.isdigit() and len(text) < 19):
        raise WrongField(name, say("buckets.not_a_number"))
    return int(text or 0)


def parse_size(name: str, text: str) -> int:
    """Bytes of "10 GiB", "1.5T" or "4096"; 0 for an empty field. Raises WrongField."""
    try:
        return sizes.parse_size(text) if text else 0
    except ValueError as error:
        raise WrongField(name, say("buckets.not_a_size", reason=error)) from None


def written_size(count: int) -> str:
    """Bytes as `parse_size` reads them, exactly; "" for 0."""
    return sizes.exact_size(count) if count else ""


def parse_pairs(name: str, lines: Sequence[str]) -> dict[str, str]:
    """Tags, each a line "key = value". Keys may contain "=", so one with spaces around it takes precedence. Raises
    WrongField."""
    pairs = {}
    for line in lines:
        key, *value = _SPACED_EQUALS.split(line, 1) if _SPACED_EQUALS.search(line) else line.split("=", 1)
        if not value or not key.strip():
            raise WrongField(name, say("buckets.not_a_tag", line=line))
        if key.strip() in pairs:
            raise WrongField(name, say("buckets.duplicate_tag", name=key.strip()))
        pairs[key.strip()] = value[0].strip()
    return pairs


def fit_lines(pairs: Mapping[str, str]) -> bool:
    """Whether tags return unchanged from a text area."""
    try:
        return parse_pairs("", "\n".join(written_pairs(pairs)).splitlines()) == pairs
    except WrongField:
        return False


def written_pairs(pairs: Mapping[str, str]) -> list[str]:
    """Tags as `parse_pairs` reads them."""
    return [f"{key} = {value}" if value else f"{key} =" for key, value in pairs.items()]


# --- for templates


def _options(field: FormField, key: str) -> list[tuple[str, str]]:
    """(value, text) of each option. `key`: of the field's label."""
    if field.plain:
        return [(value, value) for value in field.options]
    return [(value, say(f"{key}_{re.sub(r'[^A-Za-z0-9]', '', value) or 'none'}")) for value in field.options]


HELPERS: Final[Mapping[str, Any]] = {
    "say_if": lambda key: texts().get(key, ""),
    "options": _options,
    "written_size": written_size,
}
"""The values that templates/buckets/fields.html needs from a page."""
