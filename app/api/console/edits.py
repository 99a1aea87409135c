"""Reads submitted forms and detects concurrent edits.

A form carries the digest of the document that it was opened with (see the `csrf` macro in ui.html). S3 and IAM have no
conditional write for these documents, so a change between the check and the write is not detected.
"""

import json
import re
from hashlib import sha256
from typing import Any

from flask import g, request

from app.api.console.context import ApiError
from app.api.console.texts import say
from app.core.limits import CONSOLE_FORM_BYTES_MAX
from app.core.typed_text import decode_text, parse_json


def remember(document: Any) -> None:
    """Make the forms of this response carry the revision of `document`."""
    g.revision = sha256(json.dumps(document, sort_keys=True, default=str).encode()).hexdigest()[:32]


def require_unchanged(document: Any) -> None:
    """Raises ApiError unless the submitted form was opened with `document`. The page then shows `document`, and its
    form carries the new revision: submitting it again overwrites deliberately."""
    remember(document)
    if request.form.get("revision", g.revision) != g.revision:
        shown = (
            document if isinstance(document, str) else json.dumps(document, indent=2, default=str, ensure_ascii=False)
        )
        g.conflict = shown
        raise ApiError(409, "EditConflict", say("site.edit_conflict"))


def posted_text(name: str) -> str:
    """The content of a text area, with the line ends that it was shown with."""
    return decode_text(request.form.get(name, "")).replace("\r\n", "\n").strip()


def posted_json() -> Any:
    """The body of a script's request. Raises ApiError."""
    request.max_content_length = CONSOLE_FORM_BYTES_MAX
    try:
        return parse_json(request.get_data())
    except ValueError as error:
        raise ApiError(400, "InvalidRequest", f"The request body {error}.") from None


def is_same_text(posted: str, shown: str) -> bool:
    """Whether the result of `posted_text` is the text that the form showed."""
    return posted == re.sub(r"\r\n?", "\n", shown).strip()


def fits_input(text: str) -> bool:
    """Whether a text returns unchanged from a one-line field, whose value is read without surrounding spaces."""
    return text == text.strip() and len(text.splitlines()) <= 1 and "\0" not in text
