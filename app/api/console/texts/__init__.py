"""Every text of the console, by language and key."""

import tomllib
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final

_FOLDER: Final = Path(__file__).parent
LANGUAGE: Final = "en"


@cache
def texts(language: str = LANGUAGE) -> Mapping[str, str]:
    """The texts by key, such as "buckets.create". The first part of a key is the name of the file it is in."""
    found: dict[str, str] = {}
    for path in sorted((_FOLDER / language).glob("*.toml")):
        found |= _flattened(path.stem, tomllib.loads(path.read_text(encoding="utf-8")))
    return found


def say(key: str, **values: object) -> str:
    """The text of a key, with values for its {names}. Templates escape the result."""
    return texts()[key].format(**values) if values else texts()[key]


def texts_below(prefix: str) -> dict[str, str]:
    """The texts whose keys begin with `prefix` and a dot, by the rest of the key: what a script needs."""
    return {key[len(prefix) + 1 :]: text for key, text in texts().items() if key.startswith(f"{prefix}.")}


def _flattened(prefix: str, table: Mapping[str, Any]) -> dict[str, str]:
    flat: dict[str, str] = {}
    for name, value in table.items():
        key = f"{prefix}.{name}"
        flat |= _flattened(key, value) if isinstance(value, Mapping) else {key: str(value)}
    return flat
