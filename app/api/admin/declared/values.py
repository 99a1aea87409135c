"""Checks the values of a declaration, and translates between tables and the XML documents of S3."""

import difflib
import re
from collections.abc import Collection, Mapping
from typing import Any, Final

from app.core.s3.xml import XSI_TYPE, Field, Grammar, Record, XmlNode, escape
from app.core.typed_text import parse_json

Table = Mapping[str, Any]
_KINDS: Final = {
    str: "a string in quotes",
    bool: "true or false",
    int: "a whole number",
    dict: "a table",
    list: "a list",
}
_WORD_START: Final = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
_NUMBER: Final = re.compile(r"Days|Years|Seconds|ObjectSize|NewerNoncurrent|Priority|Minutes")
_FLAG: Final = re.compile(r"DeleteMarker$|KeyEnabled$|AllVersions$")


class InvalidDeclaration(Exception):
    """The message names the cause and the correction, and never quotes a secret."""


def suggestion(name: str, known: Collection[str]) -> str:
    """A question that proposes the most similar known name; "" if none is similar."""
    similar = difflib.get_close_matches(name.lower(), list(known), 1)
    return f"; did you mean {similar[0]}?" if similar else ""


def unknown_key(key: str, known: Collection[str]) -> InvalidDeclaration:
    """The error for a key that a table cannot have."""
    return InvalidDeclaration(f"unknown key {key[:64]!r}{suggestion(key, known) or '; use ' + ', '.join(known)}")


def typed(value: Any, *kinds: type) -> Any:
    """The value, if it has one of these types. Raises InvalidDeclaration."""
    if type(value) not in kinds:
        raise InvalidDeclaration(f"must be {' or '.join(_KINDS[kind] for kind in kinds)}")
    return value


def table(value: Any, **kinds: type | tuple[type, ...]) -> Table:
    """A table that has only these keys, with values of these types. Raises InvalidDeclaration."""
    for key, item in typed(value, dict).items():
        if key not in kinds:
            raise unknown_key(key, kinds)
        allowed = kinds[key]
        try:
            typed(item, *(allowed if isinstance(allowed, tuple) else (allowed,)))
        except InvalidDeclaration as error:
            raise InvalidDeclaration(f"{key} {error}") from None
    return dict(value)


def strings(value: Any) -> list[str]:
    """A list of strings, without repetitions. Raises InvalidDeclaration."""
    if not all(isinstance(item, str) for item in typed(value, list)):
        raise InvalidDeclaration("must be a list of strings")
    return list(dict.fromkeys(value))


def string_table(value: Any) -> dict[str, str]:
    """A table of strings, such as tags. Raises InvalidDeclaration."""
    return dict(table(value, **dict.fromkeys(typed(value, dict), str)))


def rule_list(value: Any) -> list[Table]:
    """A list of tables; `false` is an empty one. Raises InvalidDeclaration."""
    if isinstance(value, dict):
        raise InvalidDeclaration("must be a list of rules; begin each with two pairs of brackets, [[bucket.NAME]]")
    return [] if value is False else [typed(rule, dict) for rule in typed(value, list)]


def policy_document(value: Any) -> dict[str, Any]:
    """A policy that is given as a table or as JSON text. Raises InvalidDeclaration."""
    try:
        document = parse_json(value) if isinstance(typed(value, str, dict), str) else value
    except ValueError as error:
        raise InvalidDeclaration(f"the policy {error}") from None
    if not isinstance(document, dict) or not document:
        raise InvalidDeclaration("the policy must be a JSON object with Version and Statement")
    return document


# The keys of a table are the element names in snake case, in the plural for lists. The spelling of the AWS CLI is
# accepted too.


def document_of(grammar: Grammar, value: Table) -> bytes:
    """The XML document of a table. The grammar has not checked it yet. Raises InvalidDeclaration."""
    return f"<{grammar.root}>{_markup(grammar.record, value)}</{grammar.root}>".encode("utf-8", "replace")


def table_of(grammar: Grammar, document: bytes) -> dict[str, Any]:
    """The table of a stored document."""
    return _table(grammar.record, grammar.parse_stored(document))


def _key(field: Field) -> str:
    return _WORD_START.sub("_", field.name).lower() + ("s" if field.most > 1 else "")


def fold(key: str) -> str:
    """The part of a key that all its accepted spellings share."""
    return key.replace("_", "").lower().removesuffix("s")


def _markup(record: Record, value: Any) -> str:
    fields = {fold(name): field for name, field in record.fields.items()}
    parts = []
    for key, given in typed(value, dict).items():
        field = fields.get(fold(key))
        if field is None:
            raise unknown_key(key, [_key(each) for each in fields.values()])
        try:
            if isinstance(given, list) and field.most == 1:  # an empty one would drop a condition, and widen the rule
                raise InvalidDeclaration("must be one value, not a list")
            items = given if isinstance(given, list) else [given]
            parts += [f"<{field.name}>{_content(field, item)}</{field.name}>" for item in items]
        except InvalidDeclaration as error:
            raise InvalidDeclaration(f"{key}: {error}") from None
    return "".join(parts)


def _content(field: Field, value: Any) -> str:
    if not isinstance(field.shape, Record):
        is_flag = isinstance(value, bool) and _FLAG.search(field.name)
        return escape(str(value).lower() if is_flag else str(typed(value, str, int)))
    return _markup(field.shape, value)


def _table(record: Record, node: XmlNode) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, stored in node.items:
        if name == XSI_TYPE:
            continue
        field = record.fields[name]
        value: Any = stored
        if isinstance(stored, XmlNode):
            assert isinstance(field.shape, Record)
            value = _table(field.shape, stored)
        elif _NUMBER.search(name):
            value = int(stored)
        elif _FLAG.search(name):
            value = stored == "true"
        if field.most > 1:
            found.setdefault(_key(field), []).append(value)
        else:
            found[_key(field)] = value
    return found
