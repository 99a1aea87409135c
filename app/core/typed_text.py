"""Reads text that people write or save with an editor: settings, secret files, policies and JSON request bodies.

Every function raises ValueError with a message that follows the name of the input, such as "is not JSON: ...". Apart
from the name of a duplicate key, a message never quotes the input, which may contain secrets.
"""

import codecs
import json
import re
import tomllib
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

_BYTE_ORDER_MARK: Final = "\ufeff"
_MARKED_ENCODINGS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # begins with the mark of UTF-16, so it is tested first
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_END_OF_FILE: Final = "\x1a"  # appended by the `copy` command of Windows
_FOREIGN: Final = {
    **dict.fromkeys("\u201c\u201d\u201e\u2018\u2019", "a typographic quotation mark; use straight quotes"),
    **dict.fromkeys("\u00a0\u202f\u200b\ufeff", "an invisible or non-breaking space; retype it"),
    **dict.fromkeys("/#", "a comment, which JSON does not allow; remove it"),
    "`": "a Markdown code fence; remove it",
    "\r": "a carriage return without a line feed; save the file with Unix or Windows line ends",
}
"""Characters at which parsers stop, and what they usually are in pasted text."""
_TOML_PLACE: Final = re.compile(r"\(at line (\d+), column (\d+)\)$")


def decode_text(content: bytes | str) -> str:
    """The text of UTF-8, UTF-16 or UTF-32 input, without a byte order mark. Legacy code pages are rejected, because
    they cannot be distinguished."""
    text = content if isinstance(content, str) else _decode(content)
    return text.lstrip(_BYTE_ORDER_MARK).removesuffix(_END_OF_FILE)


def _decode(content: bytes) -> str:
    encoding = _encoding(content)
    try:
        return content.decode(encoding)
    except UnicodeDecodeError as error:
        line = content[: error.start].decode(encoding, "replace").count("\n") + 1
        raise ValueError(f"is not UTF-8 or UTF-16 text (line {line}); save it as UTF-8") from None


def _encoding(content: bytes) -> str:
    for mark, encoding in _MARKED_ENCODINGS:
        if content.startswith(mark):
            return encoding
    return json.detect_encoding(content)  # by the position of zero bytes; every format here begins with ASCII


def parse_secret(content: bytes | str) -> str:
    """A key, token or password, without the white space around it."""
    return decode_text(content).strip()


def parse_json(content: bytes | str) -> Any:
    """The value of a JSON document. Duplicate keys are rejected, since using either value would drop the other
    silently; so are NaN and Infinity."""
    text = decode_text(content).rstrip()
    if not text:
        raise ValueError("is not JSON: it is empty")
    try:
        return json.loads(text, object_pairs_hook=_unique_members, parse_constant=_reject_constant)
    except json.JSONDecodeError as error:
        at = error.pos
        if error.msg.startswith("Illegal trailing comma"):  # Python 3.13 points at the comma, 3.11 at the bracket
            at = len(text) - len(text[at + 1 :].lstrip())
        found = _FOREIGN.get(text[at : at + 1])
        if text[:at].rstrip().endswith(",") and text.startswith(("}", "]"), at):
            found = "a comma before the closing bracket; remove it"
        reason = f"found {found}" if found else error.msg
        place = json.JSONDecodeError(reason, text, at)
        raise ValueError(f"is not JSON: {reason}: line {place.lineno} column {place.colno}") from None
    except RecursionError:
        raise ValueError("is nested too deeply") from None


def _unique_members(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members: dict[str, Any] = {}
    for key, value in pairs:
        if key in members:
            raise ValueError(f"has the duplicate key {json.dumps(key[:64])}; merge the two entries")
        members[key] = value
    return members


def _reject_constant(name: str) -> None:
    raise ValueError(f"is not JSON: {name} is not a JSON value")


def parse_time_ms(text: str) -> int:
    """An ISO 8601 time. One without a zone is rejected: the wrong guess would restore another state. Raises
    ValueError."""
    with suppress(ValueError, OverflowError):
        moment = datetime.fromisoformat(text.strip().upper())
        if moment.tzinfo is not None:
            return round(moment.timestamp() * 1000)
    raise ValueError("must include a zone, as in 2026-01-31T08:00:00Z or 2026-01-31T09:00+01:00")


def parse_toml(content: bytes | str) -> dict[str, Any]:
    """The tables of a TOML document. TOML itself forbids duplicate keys."""
    text = decode_text(content).replace("\r\n", "\n")
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        place = _TOML_PLACE.search(str(error))
        character = text.split("\n")[int(place[1]) - 1][int(place[2]) - 1 :][:1] if place else ""
        found = None if character in "/#" else _FOREIGN.get(character)  # there, "/" begins a path without quotes
        raise ValueError(f"is not TOML: {error}" + (f": found {found}" if found else "")) from None
    except RecursionError:
        raise ValueError("is nested too deeply") from None
