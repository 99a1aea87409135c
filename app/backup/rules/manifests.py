"""The manifests of server backups and metadata checkpoints. Field names are part of the stored format.

A manifest is one JSON object: `format`, `content`, and `sha256` of the content in canonical form. See
docs/internals/backup.md.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from hashlib import sha256
from typing import Any, Final, NamedTuple, TypeVar

from app.core.errors import Corrupt, LaterRelease
from app.core.model import iso_basic

FORMAT: Final = 1
CHECKPOINT_FORMAT: Final = 2  # 1: release 0.3.0, with the database in one file
KEY_BYTES: Final = 31
"""A block's key: this much of the BLAKE3 hash of its bytes. The last byte of a chunk id may be a profile number."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class DatabaseSummary:
    """A verified copy of the database. `digest`: BLAKE3 of the file. `objects`: versions, without delete markers.
    `tiered_objects`: those of them whose data is stored at a tier only. `damaged_objects`: inline objects that
    fail their checksums. `damaged_names`: the first of them."""

    database_id: str
    file_bytes: int
    digest: str
    objects: int
    object_bytes: int
    tiered_objects: int
    damaged_objects: int = 0
    damaged_names: str = ""

    @property
    def damage(self) -> str:
        """A line about the damaged objects, or an empty string."""
        text = f"incomplete; objects that were already damaged: {self.damaged_objects} ({self.damaged_names})"
        return text if self.damaged_objects else ""


@dataclass(frozen=True, slots=True)
class KeyTree:
    """A list of block keys, stored as a tree of blocks. `root`: a key in hex. `depth`: levels of blocks."""

    root: str
    depth: int


@dataclass(frozen=True, slots=True)
class CopyCounts:
    """The amount of data that a backup covers and has copied.

    `chunks`: that the database refers to. `copied_…`: that the destination did not have. `missing_chunks`: that the
    server could not read. `written_bytes`: added to the destination, database included.
    """

    chunks: int = 0
    chunk_bytes: int = 0
    copied_chunks: int = 0
    copied_bytes: int = 0
    missing_chunks: int = 0
    written_bytes: int = 0


@dataclass(frozen=True, slots=True)
class BackupManifest:
    """One backup. `sequence` orders the backups of a destination. `master_keys`: the ids of those in use.
    `metadata_only`: its list of chunks is empty, so a restore needs the original devices."""

    name: str
    sequence: int
    created_ms: int
    release: str
    master_keys: tuple[str, ...]
    database: DatabaseSummary
    counts: CopyCounts
    database_blocks: KeyTree
    control_blocks: KeyTree
    chunk_blocks: KeyTree
    metadata_only: bool = False

    @property
    def is_complete(self) -> bool:
        """Whether the server could read every chunk and inline object."""
        return not (self.counts.missing_chunks or self.database.damaged_objects)

    @classmethod
    def decode(cls, document: bytes) -> "BackupManifest":
        """Raises Corrupt, LaterRelease."""
        trees = dict.fromkeys(("database_blocks", "control_blocks", "chunk_blocks"), KeyTree)
        return _build(cls, decode_document(document), {"database": DatabaseSummary, "counts": CopyCounts, **trees})


class Layer(NamedTuple):
    """Blocks of the database that the checkpoint `name` wrote. `verified_ms`: when they were last read from disk."""

    name: str
    stored_bytes: int
    created_ms: int
    verified_ms: int


@dataclass(frozen=True, slots=True)
class CheckpointManifest:
    """One metadata checkpoint. `root_id`: the canonical id of the root account, which identifies the control state.
    `devices`: device id by path. `files`: BLAKE3 of the other files, by name. `stored_bytes`: their sum.
    `layers`: of the database, lowest first; none in format 1. These three may differ between the copies.
    `duration_ms`: how long the database was read. `follows`: the names of the checkpoints of format 1 that existed."""

    name: str
    sequence: int
    created_ms: int
    master_keys: tuple[str, ...]
    database: DatabaseSummary
    root_id: str
    control_version: int
    devices: Mapping[str, str]
    files: Mapping[str, str]
    stored_bytes: int
    layers: tuple[Layer, ...] = ()
    duration_ms: int = 0
    follows: tuple[str, ...] = ()

    @classmethod
    def decode(cls, document: bytes) -> "CheckpointManifest":
        """Raises Corrupt, LaterRelease."""
        found = _build(cls, decode_document(document, CHECKPOINT_FORMAT), {"database": DatabaseSummary})
        return replace(found, layers=tuple(map(Layer._make, found.layers)), follows=tuple(found.follows))


def copy_name(created_ms: int, sequence: int) -> str:
    """The name of a backup or checkpoint, such as 20261123T041500Z-17."""
    return f"{iso_basic(created_ms // 1000)}-{sequence}"


def sequence_of(name: str) -> int:
    """The sequence in the name of a backup or checkpoint; 0 if it has none."""
    number = name.rpartition("-")[2]
    return int(number) if number.isdecimal() else 0


def encode_manifest(manifest: BackupManifest | CheckpointManifest) -> bytes:
    """The stored form of a manifest."""
    content = asdict(manifest)
    if not manifest.database.damaged_objects:  # 0.3.0 rejects these fields
        del content["database"]["damaged_objects"], content["database"]["damaged_names"]
    if not content.get("metadata_only"):  # likewise
        content.pop("metadata_only", None)
    return encode_document(content, CHECKPOINT_FORMAT if isinstance(manifest, CheckpointManifest) else FORMAT)


def encode_document(content: Mapping[str, Any], version: int = FORMAT) -> bytes:
    """JSON values with the format's version and a checksum."""
    return json.dumps({"format": version, "sha256": _digest(content), "content": content}, indent=1).encode() + b"\n"


def decode_document(document: bytes, newest: int = FORMAT) -> dict[str, Any]:
    """The inverse of `encode_document`. Raises Corrupt, LaterRelease."""
    try:
        found = json.loads(document)
        if found["format"] not in range(1, newest + 1):
            raise LaterRelease(f"it was written by a later release of ZapFS (format {found['format']})")
        if found["sha256"] != _digest(found["content"]):
            raise Corrupt("checksum mismatch")
        return dict(found["content"])
    except (ValueError, LookupError, TypeError) as error:
        raise Corrupt("it cannot be parsed") from error


def _digest(content: object) -> str:
    return sha256(json.dumps(content, sort_keys=True, separators=(",", ":")).encode()).hexdigest()


def _build(kind: Callable[..., T], content: Mapping[str, Any], nested: Mapping[str, Callable[..., object]]) -> T:
    try:
        parts = {name: part(**content[name]) for name, part in nested.items()}
        return kind(**{**content, **parts, "master_keys": tuple(content["master_keys"])})
    except (LookupError, TypeError) as error:
        raise Corrupt(f"it has unexpected fields: {error}") from error
