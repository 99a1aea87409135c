"""Frozen dataclasses and named tuples as JSON values, and back, by their annotations. Stored formats use it."""

import base64
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from functools import lru_cache
from typing import Any, Final, get_args, get_origin, get_type_hints

OMITTED_IF_DEFAULT: Final = {"omitted_if_default": True}
"""Metadata of a field that is stored only where it is used, so that earlier releases can read everything else."""

FromJson = Callable[[Any], Any]


def to_json(value: Any) -> Any:
    """The JSON value of a dataclass, named tuple, mapping, text, number or bytes (base64)."""
    if isinstance(value, str | int):
        return value
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, tuple):
        return [to_json(item) for item in value]
    if isinstance(value, Mapping):
        return {name: to_json(item) for name, item in value.items()}
    return {
        field.name: to_json(getattr(value, field.name))
        for field in fields(value)
        if field.metadata != OMITTED_IF_DEFAULT or getattr(value, field.name) != field.default
    }


@lru_cache(maxsize=256)  # more than there are types of fields
def from_json_reader(kind: Any) -> FromJson:
    """A function from the JSON value to a value of type `kind`. It raises KeyError, TypeError or ValueError."""
    if kind is bytes:
        return lambda value: base64.b64decode(value, validate=True)
    if kind in (str, int, bool):
        return lambda value: _check_type(value, kind)
    if is_dataclass(kind):
        return _record_reader(kind)
    if hasattr(kind, "_fields"):
        return _named_reader(kind)
    read_item = from_json_reader(get_args(kind)[0 if get_origin(kind) is tuple else 1])
    if get_origin(kind) is tuple:
        return lambda value: tuple([read_item(item) for item in value])
    return lambda value: {name: read_item(item) for name, item in value.items()}


def _check_type(value: Any, kind: Any) -> Any:
    if type(value) is not kind:
        raise TypeError(f"{type(value).__name__} instead of {kind.__name__}")
    return value


def _named_reader(kind: Any) -> FromJson:
    readers = [from_json_reader(hint) for hint in get_type_hints(kind).values()]
    return lambda value: kind(*(read(piece) for read, piece in zip(readers, value, strict=True)))


def _record_reader(kind: Any) -> FromJson:
    hints = get_type_hints(kind)
    readers = {field.name: from_json_reader(hints[field.name]) for field in fields(kind)}

    def read(value: Any) -> Any:
        return kind(**{name: readers[name](piece) for name, piece in value.items()})

    return read
