"""Digests of what a MinIO drive means to its clients, to find out what MinIO has changed during a rollback.

An init job that runs again rewrites users, policies and settings with new times and in another order, and uploads the
same files again. None of that changes these digests.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import Enum, auto
from hashlib import sha256
from typing import Final
from xml.etree.ElementTree import Element, ParseError

from defusedxml.ElementTree import fromstring

_BOOKKEEPING: Final = frozenset(("updatedAt", "CreateDate", "UpdateDate", "ExpiryUpdatedAt", "ID", "Id"))
"""`mc ilm rule add` adds the same rule again, with a random ID."""
_DIGEST_CHARS: Final = 32
_CODE_CHARS: Final = 12
_BUCKET_ENTRY: Final = re.compile(r"(?:the (?P<setting>\w+) setting of )?bucket (?P<bucket>.+)")
"""The stored names that `bucket_entry` and `bucket_setting_entry` make."""


class VolumePart(Enum):
    """What MinIO has changed."""

    OBJECTS = auto()
    BUCKET = auto()
    SETTING = auto()  # of a bucket or the server, or an identity
    UNKNOWN = auto()


class VolumeEdit(Enum):
    """How MinIO has changed it."""

    ADDED = "added"
    CHANGED = "changed"
    REMOVED = "removed"


@dataclass(frozen=True, slots=True)
class VolumeChange:
    """One difference between two contents of a volume. `str` gives its line in messages."""

    subject: VolumePart
    action: VolumeEdit = VolumeEdit.CHANGED
    name: str = ""  # in `VolumeContents.settings`
    bucket: str | None = None  # of a bucket, or of its setting

    def __str__(self) -> str:
        if self.subject is VolumePart.OBJECTS:
            return "objects, or their tags or locks, were changed"
        if self.subject is VolumePart.UNKNOWN:
            return "objects, settings or users were written; release 0.4.0 recorded too little to say which"
        return f"{self.name} was {self.action.value}"


OBJECTS_CHANGED: Final = VolumeChange(VolumePart.OBJECTS)
UNKNOWN_CHANGES: Final = VolumeChange(VolumePart.UNKNOWN)


@dataclass(slots=True)
class VolumeContents:
    """Stored as JSON. The sums are of digests, so they do not depend on the order in which files are read."""

    settings: dict[str, str] = field(default_factory=dict)  # digests of buckets, their settings and identities, by name
    versions: int = 0  # the sum over all versions
    undated: int | None = 0  # the same without their times; None until all objects have been read
    imported: dict[str, str] | None = None  # the settings when the takeover began, once later ones were accepted

    def document(self) -> bytes:
        """As stored."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def parse(cls, document: bytes) -> "VolumeContents":
        """The reverse of `document`."""
        return cls(**json.loads(document))

    @property
    def code(self) -> str:
        """A short name for these contents, with which an operator accepts them and no later ones."""
        return sha256(ascii((sorted(self.settings.items()), self.undated)).encode()).hexdigest()[:_CODE_CHARS]

    def as_served(self) -> "VolumeContents":
        """With the settings that ZapFS has imported. Accepting later ones does not apply them."""
        return self if self.imported is None else replace(self, settings=self.imported)

    def changes_since(self, earlier: "VolumeContents") -> list[VolumeChange]:
        """All differences."""
        is_same = self.versions == earlier.versions or (self.undated is not None and self.undated == earlier.undated)
        return [*([] if is_same else [OBJECTS_CHANGED]), *_changes(earlier.settings, self.settings)]


def bucket_entry(bucket: str) -> str:
    """The name of a bucket in `VolumeContents.settings`."""
    return f"bucket {bucket}"


def bucket_setting_entry(bucket: str, setting: str) -> str:
    """The name of one of its settings."""
    return f"the {setting} setting of {bucket_entry(bucket)}"


def blocking_changes(changes: Sequence[VolumeChange]) -> list[VolumeChange]:
    """Those with which an unfinished copy cannot continue: removed buckets, and beside changed objects any setting or
    identity, because it may have restricted the access to them. New buckets are not copied, and the copy follows a
    bucket that gets versioning, so these do not count."""
    buckets = [change for change in changes if change.subject is VolumePart.BUCKET]
    if OBJECTS_CHANGED not in changes:
        return [change for change in buckets if change.action is VolumeEdit.REMOVED]
    added = {change.bucket for change in buckets if change.action is VolumeEdit.ADDED}
    others = (change for change in changes if change != OBJECTS_CHANGED and change.bucket not in added)
    return [change for change in others if not _adds_versioning(change)]


def _adds_versioning(change: VolumeChange) -> bool:
    is_added = change.action is VolumeEdit.ADDED
    return is_added and change.bucket is not None and change.name == bucket_setting_entry(change.bucket, "Versioning")


def _changes(before: Mapping[str, str], after: Mapping[str, str]) -> list[VolumeChange]:
    edits = {name: VolumeEdit.CHANGED for name in before.keys() & after.keys() if before[name] != after[name]}
    edits |= dict.fromkeys(after.keys() - before.keys(), VolumeEdit.ADDED)
    edits |= dict.fromkeys(before.keys() - after.keys(), VolumeEdit.REMOVED)
    return [_change_of(name, edits[name]) for name in sorted(edits)]


def _change_of(name: str, action: VolumeEdit) -> VolumeChange:
    entry = _BUCKET_ENTRY.fullmatch(name)
    if entry is None:
        return VolumeChange(VolumePart.SETTING, action, name)
    return VolumeChange(VolumePart.SETTING if entry["setting"] else VolumePart.BUCKET, action, name, entry["bucket"])


def digest_of_meaning(document: bytes, salt: bytes) -> str:
    """Of a JSON or XML document; one that cannot be parsed counts byte by byte. `salt`: it may contain a password."""
    try:
        meaning = _of_xml(fromstring(document)) if document.startswith(b"<") else _of_json(json.loads(document))
    except (ValueError, ParseError, RecursionError):
        meaning = document.hex()
    return sha256(salt + meaning.encode()).hexdigest()[:_DIGEST_CHARS]


def _of_json(value: object, name: str = "") -> str:
    if name == "policy" and isinstance(value, str):  # the names of attached policies
        value = value.split(",")
    if isinstance(value, dict):
        return ascii(sorted((key, _of_json(item, key)) for key, item in value.items() if key not in _BOOKKEEPING))
    if isinstance(value, list):  # all are sets
        return ascii(sorted({_of_json(item) for item in value}))
    return ascii(value)


def _of_xml(element: Element) -> str:
    children = {_of_xml(child) for child in element if child.tag.rpartition("}")[2] not in _BOOKKEEPING}
    return ascii((element.tag.rpartition("}")[2], sorted(children) if len(element) else element.text or ""))
