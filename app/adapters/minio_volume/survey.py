"""Reads all metadata of a MinIO drive, to find out whether it can be taken over."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import Final

from app.adapters.minio_volume.configuration import Configuration
from app.adapters.minio_volume.drive import (
    SYSTEM,
    MinioDrive,
    is_data_file,
    key_of,
    read_document,
    read_versions,
    require_parts,
    walk,
)
from app.adapters.minio_volume.metadata import StoredVersion, Unreadable
from app.adapters.minio_volume.source import BUCKET_DOCUMENTS, QUOTA
from app.core.callbacks import do_nothing
from app.core.errors import S3Error
from app.core.limits import KEY_BYTES_MAX
from app.core.s3.buckets import check_bucket_name
from app.runtime.new_directories import is_litter

_NAMED_MAX: Final = 100
_KNOWN_DOCUMENTS: Final = {*BUCKET_DOCUMENTS.values(), QUOTA, "BucketTargetsConfigJSON", "BucketTargetsConfigMetaJSON"}
_TRANSIENT: Final = ("iam/format.json", "iam/sts/", "history/")
OnObject = Callable[[str, bytes, list[StoredVersion]], object]


class Findings:
    """Keeps the first lines, and counts the rest."""

    def __init__(self) -> None:
        self._lines: list[str] = []
        self._count = 0

    def add(self, line: str) -> None:
        """File names in the line may contain any bytes."""
        self._count += 1
        if self._count <= _NAMED_MAX:
            self._lines.append(line if line.isprintable() else repr(line))

    def lines(self) -> list[str]:
        """Sorted."""
        return sorted(self._lines) + ([f"and {self._count - _NAMED_MAX} more"] if self._count > _NAMED_MAX else [])


class VolumeSurvey:
    """One pass over a drive, and its results.

    `problems` prevent a takeover, and `omissions` are left behind by it. `size`: of all versions, in bytes."""

    def __init__(self, drive: MinioDrive, root_secret: str = "", on_object: OnObject = do_nothing) -> None:
        self._drive = drive
        self._on_object = on_object
        self._sum = 0
        self.configuration = Configuration(root_secret)
        self.problems, self.omissions = Findings(), Findings()
        self.buckets: list[str] = []
        self.versions = self.size = 0

    @property
    def fingerprint(self) -> bytes:
        """Of all versions, bucket settings and identities. A MinIO that has only served reads does not change it."""
        return b"%x" % self._sum

    def run(self) -> "VolumeSurvey":
        """Raises what `on_object` raises."""
        with self._reading(f"{SYSTEM}/format.json"):
            self._drive.require_single()
            with self._reading(SYSTEM):
                self._read_system()
            for name in self._drive.folders():
                with self._reading(f"bucket {name}"):
                    self._read_bucket(name)
        return self

    @contextmanager
    def _reading(self, name: str) -> Iterator[None]:
        try:
            yield
        except (Unreadable, OSError, UnicodeError) as error:
            self.problems.add(f"{name}: {error}")

    def _include(self, *facts: object) -> None:
        self._sum += int.from_bytes(sha256(ascii(facts).encode()).digest())  # a sum does not depend on the order

    def _read_system(self) -> None:
        top = f"{self._drive.system}/config"
        for path in walk(top, self._note_other):
            name = path[len(top) + 1 :]
            if name.startswith(_TRANSIENT):
                continue
            if not name.startswith(("iam/", "config.json")):
                self.omissions.add(f"MinIO's configuration {name} is not taken over")
                continue
            with self._reading(f"{SYSTEM}/config/{name}"):
                content = read_document(path)
                self.configuration.add(name, content)
                if name.startswith("iam/"):
                    self._include(name, content)
        for folder, what in (
            ("multipart", "incomplete multipart uploads"),
            ("config/iam/sts", "temporary credentials"),
        ):
            path = f"{self._drive.system}/{folder}"
            if os.path.exists(path) and (count := sum(1 for _ in walk(path, do_nothing))):
                self.omissions.add(f"{what} are not taken over ({count})")

    def _read_bucket(self, bucket: str) -> None:
        settings, before, top = self._drive.bucket_settings(bucket), self.versions, f"{self._drive.root}/{bucket}"
        if os.path.islink(top):
            raise Unreadable("it is a symbolic link; mount its target there instead")
        for name, document in settings.items():
            self._include(bucket, name, document)
            if name not in _KNOWN_DOCUMENTS:
                self.problems.add(f"bucket {bucket}: it has the unknown setting {name}")
        for path in walk(top, self._note_other):
            key = key_of(path[len(top) + 1 :])
            with self._reading(f"{bucket}/{key}"):
                self._read_object(bucket, key.encode(), path, is_versioned="VersioningConfigXML" in settings)
        try:
            check_bucket_name(bucket, reserved_on_aws=True)
            self.buckets.append(bucket)
        except S3Error:
            if settings or self.versions > before:
                raise Unreadable("its name is not valid in ZapFS") from None

    def _read_object(self, bucket: str, key: bytes, path: str, *, is_versioned: bool) -> None:
        if len(key) > KEY_BYTES_MAX:
            raise Unreadable(f"its key exceeds {KEY_BYTES_MAX} bytes")
        versions = list(read_versions(path).values())
        for each in versions:
            if not is_versioned and (each.marker or each.version != "null"):
                raise Unreadable("it has versions, but the bucket's versioning setting is missing")
            require_parts(path, each)
            self._include(bucket, key, each.version, each.modified_ms, each.size, sorted(each.headers.items()))
            self.versions += 1
            self.size += each.size
        self._on_object(bucket, key, versions)

    def _note_other(self, path: str) -> None:
        name, shown = os.path.basename(path), os.path.relpath(path, self._drive.root)
        if os.path.islink(path):
            self.problems.add(f"{shown}: it is a symbolic link")
        elif name == "xl.json":
            self.problems.add(f"{shown}: it is an object in an old format")
        elif is_data_file(name):
            self.omissions.add(f"{shown} is not taken over: the metadata of its object is missing")
        elif not is_litter(name):
            self.omissions.add(f"{shown} is not taken over: it is a plain file, which MinIO does not serve")
