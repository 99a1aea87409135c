"""The search page and the folder sizes. Their scripts scan step by step (docs/reference/using.md), through these
handlers."""

import re
from collections.abc import Mapping
from datetime import date
from typing import Any, Final
from urllib.parse import parse_qsl, quote, urlencode

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.edits import posted_json
from app.api.console.objects import names
from app.api.console.objects.index import place_values
from app.api.console.objects.listings import ROWS
from app.api.console.texts import say, texts_below
from app.core.search import HITS_MAX
from app.core.sizes import parse_size

_ORDERS: Final = ("key", "largest", "newest")
_CONDITIONS: Final = {
    "q": "name",
    "min": "size_min",
    "max": "size_max",
    "since": "modified_since",
    "before": "modified_before",
    "class": "storage_class",
    "type": "content_type",
    "tags": "tags",
    "metadata": "metadata",
}
"""The fields of the form, and their names in a filter of the admin API."""
_SPACED_EQUALS: Final = re.compile(r"\s+=\s+")


def show_search(console: ConsoleContext, bucket: str) -> Any:
    """The form and, for a condition or an order, the table that the script fills. In the address: the folder, `order`
    and the fields of _CONDITIONS."""
    typed, error = conditions(request.args), ""
    order = request.args.get("order", "")
    try:
        filter_of(typed)
    except ApiError as wrong:
        error = wrong.message
    order = order if order in _ORDERS else "key" if typed else ""
    return console.page(
        "objects/search.html",
        **place_values(console, bucket, _folder()),
        typed=typed,
        order=order,
        orders=_ORDERS,
        query=urlencode({"order": order, **typed}),
        error=error,
        rows=ROWS,
        texts=texts_below("objects.script"),
    )


def search_step(console: ConsoleContext, bucket: str) -> Any:
    """One step of the search `query` below `prefix`, with what the script needs to show each object."""
    asked = posted_json()
    prefix, query = str(asked.get("prefix", "")), dict(parse_qsl(str(asked.get("query", ""))))
    found = _search(console, bucket, asked, query.get("order") or "key", asked.get("limit", ROWS))
    readable = console.rights.among("GetObject", [each["key"] for each in found["objects"]], bucket)
    for each in found["objects"]:
        each["readable"] = each["key"] in readable
        name = each["key"][len(prefix) :]
        each |= {"shown": names.shown(name) or "/", "sent": names.sent(name), "icon": names.icon_of(each["key"])}
    return found


def count_step(console: ConsoleContext, bucket: str) -> Any:
    """One step of a search, as the number and size of its matches."""
    found = _search(console, bucket, posted_json(), "key", HITS_MAX)
    return found | {"objects": len(found["objects"]), "bytes": sum(each["size"] for each in found["objects"])}


def _search(console: ConsoleContext, bucket: str, asked: Mapping[str, Any], order: str, limit: object) -> Any:
    wanted = filter_of(conditions_in(str(asked.get("query", ""))))
    body = {"prefix": asked.get("prefix", ""), "cursor": asked.get("cursor", ""), "order": order, "limit": limit}
    return console.admin("POST", f"/v1/buckets/{quote(bucket, safe='')}/search", body | {"filter": wanted})


def show_sizes(console: ConsoleContext, bucket: str) -> Any:
    """The page on which the script charts the folders below `prefix`."""
    values = place_values(console, bucket, _folder())
    return console.page("objects/sizes.html", **values, texts=texts_below("objects.script"))


def sizes_step(console: ConsoleContext, bucket: str) -> Any:
    """One step of the sums of the folders below `prefix`."""
    asked = posted_json()
    prefix = str(asked.get("prefix", ""))
    found = folder_sizes(console, bucket, prefix, str(asked.get("cursor", "")))
    listable = console.rights.among("ListBucket", [each["folder"] for each in found["folders"]], bucket)
    for each in found["folders"]:
        each["listable"] = each["folder"] in listable
        each["shown"] = names.shown(each["folder"][len(prefix) :])
    return found


def folder_sizes(console: ConsoleContext, bucket: str, prefix: str, cursor: str) -> Any:
    """The response of the admin API. Raises ApiError, Unavailable."""
    query = urlencode({"prefix": prefix, "cursor": cursor}, quote_via=quote)
    return console.admin("GET", f"/v1/buckets/{quote(bucket, safe='')}/folder-sizes?{query}")


def _folder() -> str:
    """Browsers change line breaks in the fields of a form, so a folder that has one comes encoded, as `in`."""
    return names.received(request.args["in"]) if "in" in request.args else request.args.get("prefix", "")


def conditions(fields: Mapping[str, str]) -> dict[str, str]:
    """The fields of the search form that were filled in."""
    return {name: text for name in _CONDITIONS if (text := fields.get(name, "").strip())}


def conditions_in(query: str) -> dict[str, str]:
    """The same, from the query of the search page's address."""
    return conditions(dict(parse_qsl(query)))


def filter_of(typed: Mapping[str, str]) -> dict[str, Any]:
    """The filter of the admin API for `conditions`. Raises ApiError, which names the field."""
    readers: Mapping[str, Any] = {
        "q": _pattern,
        **dict.fromkeys(("min", "max"), parse_size),
        **dict.fromkeys(("since", "before"), _day),
        **dict.fromkeys(("tags", "metadata"), pairs_of),
    }
    wanted: dict[str, Any] = {"ignore_case": True}
    for name, text in typed.items():
        try:
            wanted[_CONDITIONS[name]] = readers.get(name, str)(text)
        except ValueError as error:
            raise ApiError(400, "InvalidRequest", f"{say(f'objects.condition.{name}')} {error}.") from None
    return wanted


def _pattern(text: str) -> str:
    """Only * and ? are special, because brackets are common in file names."""
    literal = text.replace("[", "[[]")
    return literal if "*" in text or "?" in text else f"*{literal}*"


def _day(text: str) -> str:
    try:
        return date.fromisoformat(text).isoformat()
    except ValueError:
        raise ValueError(say("objects.search.not_a_date")) from None


def pairs_of(text: str) -> dict[str, str | None]:
    """Lines of "key=value", or "key" for None. Keys may contain "=", so one with spaces around it takes precedence.
    Raises ValueError with a message that follows the name of the field."""
    pairs: dict[str, str | None] = {}
    for line in filter(str.strip, text.splitlines()):
        parts = _SPACED_EQUALS.split(line, 1) if _SPACED_EQUALS.search(line) else line.split("=", 1)
        key, *value = map(str.strip, parts)
        if not key or key in pairs:
            raise ValueError(say("objects.search.not_pairs"))
        pairs[key] = value[0] if value else None
    return pairs
