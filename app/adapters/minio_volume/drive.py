"""Reads the files of a MinIO drive. Nothing here opens one for writing."""

import json
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from typing import Final

from app.adapters.minio_volume.highway_hash import highway_hash
from app.adapters.minio_volume.metadata import (
    FILE_BYTES_MAX,
    HASH_BYTES,
    StoredVersion,
    Unreadable,
    parse_bucket,
    parse_object,
    parsing,
)
from app.core.limits import MIB
from app.runtime.new_directories import is_litter
from app.runtime.presence import exists, is_dir

SYSTEM: Final = ".minio.sys"
METADATA: Final = "xl.meta"
_SERVER_PROGRAMS: Final = ("minio", "silo")  # Silo is a fork of MinIO
_FOLDER_SUFFIX: Final = "__XLDIR__"  # instead of the slash at the end of a key
_DOCUMENT_BYTES_MAX: Final = 4 * MIB
_DEPTH_MAX: Final = 520  # a key has at most 1,024 bytes
_PI: Final = b"1415926535897932384626433832795028841971693993751058209749445923078164062862089986280348253421170679"
_BLOCK_KEY: Final = highway_hash(bytes(32), _PI)


class MinioDrive:
    """Raises Unreadable and OSError."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.system = root / SYSTEM

    def require_single(self) -> None:
        """Raises Unreadable for any other layout."""
        with (self.system / "format.json").open("rb") as file, parsing():
            layout = json.loads(file.read(_DOCUMENT_BYTES_MAX))["format"]
            name = {"xl": "erasure coding over several drives", "fs": "plain files"}.get(layout, "unknown")
        if layout != "xl-single":
            raise Unreadable(f"the layout is {layout!r:.40} ({name}), and only 'xl-single' (one drive) is supported")

    def salt(self) -> bytes:
        """The drive's random ID, which never leaves it."""
        with (self.system / "format.json").open("rb") as file, parsing():
            return str(json.loads(file.read(_DOCUMENT_BYTES_MAX)).get("xl", {}).get("this")).encode()

    def folders(self) -> list[str]:
        """The names of the directories that may be buckets, and of links whose target is a directory or missing."""
        names = (one.name for one in self.root.iterdir() if is_dir(one) or not exists(one))
        return sorted(name for name in names if not name.startswith(".") and not is_litter(name))

    def object_path(self, bucket: str, key: str) -> str:
        """The directory of a key that a walk has found."""
        return f"{self.root}/{bucket}/{key[:-1] + _FOLDER_SUFFIX if key.endswith('/') else key}"

    def bucket_settings(self, bucket: str) -> dict[str, bytes]:
        """See parse_bucket. A bucket that was created with mkdir may have none."""
        if bucket not in os.listdir(self.system / "buckets"):
            return {}
        folder = self.system / "buckets" / bucket
        return parse_bucket(read_document(f"{folder}/.metadata.bin")) if ".metadata.bin" in os.listdir(folder) else {}

    def activity(self) -> str:
        """Changes whenever MinIO starts, writes or deletes: all of that passes through its temporary directory."""
        times = []
        for name in ("tmp", "tmp/.trash", "buckets"):
            with suppress(FileNotFoundError):
                times.append((self.system / name).stat().st_mtime_ns)
        return str(times)

    def server_pid(self) -> int:
        """A MinIO process whose command line names this drive, or 0. Those of other containers are not visible."""
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # it has ended or is hidden; `activity` still shows its writes
                program, *words = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
                if os.path.basename(program).startswith(_SERVER_PROGRAMS) and "server" in words:
                    paths = (f"{process}/{'root' if word[0] == '/' else 'cwd'}/{word}" for word in words if word)
                    if any(os.path.isdir(path) and self.root.samefile(path) for path in paths):
                        return int(process.name)
        return 0


def key_of(relative_path: str) -> str:
    """The key of an object's directory."""
    is_folder = relative_path.endswith(_FOLDER_SUFFIX)
    return relative_path.removesuffix(_FOLDER_SUFFIX) + "/" if is_folder else relative_path


def walk(path: str, other: Callable[[str], object], depth: int = 0) -> Iterator[str]:
    """The directories of all objects below `path`, in any order and in constant memory. Objects below an object come
    before it. `other` gets each file or link that belongs to no object. Raises OSError, Unreadable."""
    if depth > _DEPTH_MAX:
        raise Unreadable("its directories are nested too deeply")
    is_object = False
    with os.scandir(path) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                try:
                    yield from walk(entry.path, other, depth + 1)
                except FileNotFoundError:
                    if os.path.lexists(entry.path):  # otherwise a running MinIO has just deleted it
                        raise
            elif depth and entry.name == METADATA and entry.is_file(follow_symlinks=False):
                is_object = True
            elif not (is_data_file(entry.name) and os.path.isfile(f"{path}/../{METADATA}")):
                other(entry.path)
    if is_object:
        yield path


def is_data_file(name: str) -> bool:
    """Whether MinIO creates files of this name in the directory of a version."""
    return name.startswith("part.") or name == f"{METADATA}.bkp"


def read_versions(path: str) -> dict[str, StoredVersion]:
    """See parse_object. `path`: the object's directory."""
    with open(f"{path}/{METADATA}", "rb", buffering=0) as file:
        if os.fstat(file.fileno()).st_size > FILE_BYTES_MAX:
            raise Unreadable(f"its metadata exceeds {FILE_BYTES_MAX} bytes")
        return parse_object(file.readall())


def require_parts(path: str, version: StoredVersion) -> None:
    """Raises unless all data files exist with the right size."""
    for number, size in version.parts if version.inline is None else ():
        if size and os.lstat(f"{path}/{version.folder}/part.{number}").st_size != version.stored_bytes(size):
            raise Unreadable(f"part {number} has the wrong size")


def read_blocks(path: str, version: StoredVersion, start: int = 0, *, verify: bool = False) -> Iterator[bytes]:
    """The data from byte `start`. No file stays open between two blocks. `verify`: compare the block hashes."""
    step = version.block_bytes
    for number, size in version.parts:
        for at in range(start - start % step, size, step) if start < size else ():
            digest, data = read_block(path, version, number, at, min(step, size - at))
            if verify and not is_intact(digest, data):
                raise Unreadable(f"block {at // step + 1} of part {number} is damaged")
            yield data[max(0, start - at) :]
        start = max(0, start - size)


def read_block(path: str, version: StoredVersion, part: int, at: int, length: int) -> tuple[bytes, bytes]:
    """The stored hash and the unverified data of the block that begins at byte `at` of a part."""
    name = f"{path}/{version.folder}/part.{part}"
    with open(name, "rb") if version.inline is None else BytesIO(version.inline) as file:
        file.seek(version.stored_bytes(at))
        digest = file.read(HASH_BYTES)
        data = file.read(length)
    if len(data) != length:
        raise Unreadable(f"block {at // version.block_bytes + 1} of part {part} is damaged")
    return digest, data


def is_intact(digest: bytes, data: bytes) -> bool:
    """Whether a block matches its hash."""
    return highway_hash(_BLOCK_KEY, data) == digest


def read_document(path: str) -> bytes:
    """One of MinIO's own objects, verified."""
    version = read_versions(path).get("null")
    if version is None or version.size > _DOCUMENT_BYTES_MAX:
        raise Unreadable("it has no content, or is too large")
    return b"".join(read_blocks(path, version, verify=True))
