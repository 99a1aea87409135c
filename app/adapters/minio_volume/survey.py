"""Reads all metadata of a MinIO drive, to find out whether it can be taken over."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from typing import Final

from app.adapters.minio_volume.configuration import Configuration
from app.adapters.minio_volume.contents import VolumeContents, bucket_entry, bucket_setting_entry, digest_of_meaning
from app.adapters.minio_volume.drive import (
    METADATA,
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
    """Keeps the first lines, and counts the rest. `report` gets all of them."""

    def __init__(self, report: Callable[[str], object] = do_nothing) -> None:
        self._lines: list[str] = []
        self._report = report
        self.count = 0

    def add(self, line: str) -> None:
        """File names in the line may contain any bytes."""
        line = line if line.isprintable() else repr(line)
        self._report(line)
        self.count += 1
        if self.count <= _NAMED_MAX:
            self._lines.append(line)

    def lines(self) -> list[str]:
        """Sorted."""
        return sorted(self._lines) + ([f"and {self.count - _NAMED_MAX} more"] if self.count > _NAMED_MAX else [])


class VolumeSurvey:
    """One pass over a drive, and its results. MinIO may be running.

    `problems` prevent a takeover, and `omissions` are left behind by it. `size`: of all versions, in bytes.
    `sessions`: the number of temporary credentials, which are no loss."""

    def __init__(
        self,
        drive: MinioDrive,
        root_secret: str = "",
        problems: Findings | None = None,
        omissions: Findings | None = None,
    ) -> None:
        self._drive = drive
        self._on_object: OnObject | None = None
        self._settings_sum = 0
        self._salt = b""
        self.configuration = Configuration(root_secret)
        self.contents = VolumeContents()
        self.problems = problems or Findings()
        self.omissions = omissions or Findings()
        self.buckets: list[str] = []
        self.versions = self.size = self.sessions = 0

    @property
    def fingerprint(self) -> bytes:
        """Of all versions, and of the bytes of bucket settings and identities, as release 0.4.0 computes it."""
        return b"%x" % (self._settings_sum + self.contents.versions)

    def run(self, on_object: OnObject | None = do_nothing) -> "VolumeSurvey":
        """Read the drive; without `on_object`, none of its objects. Raises what that function raises."""
        self._on_object = on_object
        with self._reading(f"{SYSTEM}/format.json"):
            self._drive.require_single()
            self._salt = self._drive.salt()
            with self._reading(SYSTEM):
                self._read_system()
            for name in self._drive.folders():
                with self._reading(f"bucket {name}"):
                    self._read_bucket(name)
        return self

    def contents_from(self, fingerprint: bytes) -> VolumeContents:
        """The contents of a drive that is known to have this fingerprint, without reading its objects."""
        self.run(None)
        return VolumeContents(self.contents.settings, int(fingerprint, 16) - self._settings_sum, None)

    @contextmanager
    def _reading(self, name: str) -> Iterator[None]:
        try:
            yield
        except (Unreadable, OSError, UnicodeError) as error:
            self.problems.add(f"{name}: {error}")

    def _add_setting(self, shown: str, *facts: object, document: bytes) -> None:
        self._settings_sum += _digest(*facts, document)
        self.contents.settings[shown] = digest_of_meaning(document, self._salt)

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
                    self._add_setting(name.removesuffix(".json"), name, document=content)
        if count := self._count("multipart"):
            self.omissions.add(f"incomplete multipart uploads are not taken over ({count})")
        self.sessions = self._count("config/iam/sts")

    def _count(self, folder: str) -> int:
        path = f"{self._drive.system}/{folder}"
        return sum(1 for _ in walk(path, do_nothing)) if os.path.exists(path) else 0

    def _read_bucket(self, bucket: str) -> None:
        settings, before, top = self._drive.bucket_settings(bucket), self.versions, f"{self._drive.root}/{bucket}"
        if os.path.islink(top):
            raise Unreadable("it is a symbolic link; mount its target there instead")
        if os.path.isdir(self._drive.system / "buckets" / bucket):
            self.contents.settings[bucket_entry(bucket)] = ""
        for name, document in settings.items():
            shown = bucket_setting_entry(bucket, name.partition("Config")[0])
            self._add_setting(shown, bucket, name, document=document)
            if name not in _KNOWN_DOCUMENTS:
                self.problems.add(f"bucket {bucket}: it has the unknown setting {name}")
        for path in walk(top, self._note_other) if self._on_object else ():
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
        versions = _whole_versions(path)
        for position, version in enumerate(versions):
            if not is_versioned and (version.marker or version.version != "null"):
                raise Unreadable("it has versions, but the bucket's versioning setting is missing")
            name = bucket, key, version.version
            facts = version.size, sorted(version.headers.items())
            self.contents.versions += _digest(*name, version.modified_ms, *facts)
            self.contents.undated = (self.contents.undated or 0) + _digest(*name, position, version.marker, *facts)
            self.versions += 1
            self.size += version.size
        if self._on_object:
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


def _digest(*facts: object) -> int:
    return int.from_bytes(sha256(ascii(facts).encode()).digest())


def _whole_versions(path: str) -> list[StoredVersion]:
    """The versions of a key, all with their data files. Raises Unreadable and OSError."""

    def read() -> list[StoredVersion]:
        versions = list(read_versions(path).values())
        for version in versions:
            require_parts(path, version)
        return versions

    with suppress(FileNotFoundError):  # a running MinIO may just have replaced or deleted it
        return read()
    return read() if os.path.lexists(f"{path}/{METADATA}") else []
