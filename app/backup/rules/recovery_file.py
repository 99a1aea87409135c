"""The recovery file: everything that a restore needs besides the backup, as TOML. Its names are a stored format."""

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final

from app.core.backup_destination import parse_destination
from app.core.typed_text import parse_toml

_FORMAT: Final = 1
_HEADER: Final = """\
# ZapFS recovery file. Anyone who has it can read every backup and sign in as root.
# Keep it in a safe place, apart from the installation and from the backups.
#
#   zapfs backup restore --recovery-file FILE
"""
_SECTIONS: Final = {
    "The location of the backups. If they have moved, specify the new destination in the command.": (
        "destination",
        "encrypted",
    ),
    "Access to a destination that is a bucket.": ("region", "access_key", "secret_key", "authorities"),
    "These keys decrypt the backups. Older backups may need the later entries.": ("master_keys",),
    "Sign in with these credentials after a restore.": ("root_access_key", "root_secret_key"),
    "Needed only to add nodes to the original cluster. A restore does not apply it.": ("cluster_secret",),
}
_SETTINGS: Final = """
# Stored data and the backup schedule depend on these settings. A restore reports differences, but does not apply them.
# The token files that they name are not included.
[settings]"""
_TYPES: Final = {"encrypted": (bool, "true or false"), "master_keys": (list, "a list"), "settings": (dict, "a table")}


@dataclass(frozen=True, slots=True, repr=False)
class RecoveryFile:
    """The content of a recovery file. `destination`: never a remote. `authorities`: PEM. `cluster_secret`: Base64."""

    destination: str
    encrypted: bool = False
    master_keys: tuple[bytes, ...] = ()
    region: str = ""
    access_key: str = ""
    secret_key: str = ""
    authorities: str = ""
    root_access_key: str = ""
    root_secret_key: str = ""
    cluster_secret: str = ""
    settings: Mapping[str, object] = field(default_factory=dict)

    def encode(self) -> bytes:
        """The text of the file."""
        lines = [_HEADER, f"format = {_FORMAT}"]
        for comment, names in _SECTIONS.items():
            if entries := [f"{name} = {_toml(value)}" for name in names if (value := getattr(self, name)) != ""]:
                lines += ["", f"# {comment}", *entries]
        lines += [_SETTINGS, *(f"{name} = {_toml(value)}" for name, value in self.settings.items()), ""]
        return "\n".join(lines).encode()

    @classmethod
    def decode(cls, content: bytes) -> "RecoveryFile":
        """Raises ValueError, whose text follows the name of the file and quotes no secret."""
        found = parse_toml(content)
        if type(version := found.pop("format", None)) is not int or version < 1:
            raise ValueError(f"is not a recovery file: it has no line `format = {_FORMAT}`")
        if version > _FORMAT:
            raise ValueError(f"was written by a later release of ZapFS (format {version}); use that release")
        _check_entries(found)
        found = {
            name: value.strip() if isinstance(value, str) and name != "authorities" else value
            for name, value in found.items()
        }
        try:
            found["destination"] = str(parse_destination(found["destination"]))
        except ValueError as error:
            raise ValueError(f"has an invalid destination: {error}") from None
        return cls(**{**found, "master_keys": _decode_keys(found["master_keys"])})

    def fingerprints(self) -> dict[str, str]:
        """Hashes of the parts that can become outdated, by their names in messages. They must be kept secret."""
        parts = {
            "the destination's address": [self.destination, self.region, self.authorities, self.encrypted],
            "the destination's credentials": [self.access_key, self.secret_key],
            "the root credentials": [self.root_access_key, self.root_secret_key],
            "the cluster secret": self.cluster_secret,
            **{f"the setting {name}": value for name, value in self.settings.items()},
        }
        return {name: sha256(json.dumps(value).encode()).hexdigest() for name, value in parts.items()}


def _check_entries(found: Mapping[str, Any]) -> None:
    for name, value in found.items():
        kind, expected = _TYPES.get(name, (str, "text in quotes"))
        if name not in RecoveryFile.__slots__:
            raise ValueError(f"has an unknown entry that begins with {name[:12]!r}")
        if not isinstance(value, kind):
            raise ValueError(f"has an invalid entry: {name} must be {expected}")
    for name in ("destination", "encrypted", "master_keys"):
        if name not in found:
            raise ValueError(f"is incomplete: {name} is missing")
    if bool(found.get("access_key")) != bool(found.get("secret_key")):
        raise ValueError("is incomplete: it has only one of access_key and secret_key")


def _decode_keys(texts: list[Any]) -> tuple[bytes, ...]:
    try:
        keys = tuple(b64decode("".join(text.split()), validate=True) for text in texts)
    except (ValueError, AttributeError):
        keys = ()
    if not keys or any(len(key) != 32 for key in keys):
        raise ValueError("has an invalid entry: master_keys must list keys of 32 bytes in Base64")
    return keys


def _toml(value: object) -> str:
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_toml, value))}]"
    plain = b64encode(value).decode() if isinstance(value, bytes) else value
    return json.dumps(plain, ensure_ascii=False).replace("\x7f", "\\u007f")
