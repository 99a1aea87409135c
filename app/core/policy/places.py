"""Locates an error in the text of a policy, for editors."""

import json
import re
from json.decoder import JSONDecodeError
from typing import Final, NamedTuple

from app.core.errors import S3Error
from app.core.policy.document import (
    BUCKET_POLICY,
    TRUST_POLICY,
    PolicyFault,
    check_bucket_policy,
    check_trust_policy,
    parse_policy,
)

_BLANK: Final = re.compile(r"[ \t\r\n]*")
_STRING: Final = re.compile(r'"(?:[^"\\]|\\.)*"')
_DECODER: Final = json.JSONDecoder()


class FaultPlace(NamedTuple):
    """An error in a policy, with its position in the text.

    `message`: what is wrong. `start`, `end`: the faulty characters, counted from 0. `line`, `column`: of the first,
    counted from 1.
    """

    message: str
    start: int
    end: int
    line: int
    column: int


def find_fault(text: str, kind: str, bucket: str = "") -> FaultPlace | None:
    """The first fault of a policy, None for a valid one. `bucket`: the one that a bucket policy is for."""
    try:
        json.loads(text)
    except JSONDecodeError as error:
        return _place(text, f"This is not JSON: {_plain(error.msg)}.", error.pos, error.pos + 1)
    except (ValueError, RecursionError) as error:
        return _place(text, f"This is not JSON: {error}.", 0, 0)
    try:
        policy = parse_policy(text, kind)
        if kind == BUCKET_POLICY:
            check_bucket_policy(policy, bucket)
        elif kind == TRUST_POLICY:
            check_trust_policy(policy)
    except S3Error as error:
        return fault_place(text, error)
    return None


def fault_place(text: str, error: S3Error) -> FaultPlace:
    """The place of an error that a policy, valid JSON, was refused with."""
    if not isinstance(error, PolicyFault):
        return _place(text, error.message, 0, 0)
    start, end = _element(text, error.path)
    if error.value:
        for found in _STRING.finditer(text, start, end):
            if str(json.loads(found[0], strict=False)).lower() == error.value.lower():
                start, end = found.span()
                break
    return _place(text, error.message, start, end)


def _plain(message: str) -> str:
    return message[:1].lower() + message[1:]


def _place(text: str, message: str, start: int, end: int) -> FaultPlace:
    start = min(start, len(text))
    line_start = text.rfind("\n", 0, start) + 1
    return FaultPlace(message, start, min(end, len(text)), text.count("\n", 0, start) + 1, start - line_start + 1)


def _element(text: str, path: tuple[str | int, ...]) -> tuple[int, int]:
    """Where the element at a path begins, with its name, and ends. What does not exist is looked for no further."""
    start = value = _skip(text, 0)
    end = len(text.rstrip())
    for step in path:
        if isinstance(step, int) and text[value] != "[":
            continue  # a single statement needs no list
        found = _member(text, value, step)
        if found is None:
            break
        start, value, end = found
    return start, end


def _member(text: str, place: int, step: str | int) -> tuple[int, int, int] | None:
    """(start, start of the value, end) of a member of the object, or an item of the list, at `place`."""
    at, index = _skip(text, place + 1), 0
    while text[at] not in "]}":
        start = value = at
        name: object = index
        if text[place] == "{":
            name, at = _DECODER.raw_decode(text, at)
            value = _skip(text, _skip(text, at) + 1)
        end = _DECODER.raw_decode(text, value)[1]
        if name == step:
            return start, value, end
        at, index = _skip(text, end), index + 1
        if text[at] == ",":
            at = _skip(text, at + 1)
    return None


def _skip(text: str, at: int) -> int:
    found = _BLANK.match(text, at)
    return at if found is None else found.end()
