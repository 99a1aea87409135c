"""The files of a backup destination below a prefix of a bucket."""

import hashlib
import re
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import islice
from typing import Any, Final

from app.core.backup_destination import BackupDestination
from app.core.errors import (
    Corrupt,
    DestinationOutage,
    DestinationRefusal,
    Full,
    Missing,
    Unavailable,
    UntrustedCertificate,
)
from app.core.limits import BACKUPS_LISTED_MAX, MIB
from app.ports.remotes import RemoteRefusal, RemoteStore

_LISTING: Final = re.compile(rb"<List\w*(Result|Response)\b")


class BucketFiles:
    """BackupFiles below a prefix of a bucket."""

    def __init__(self, remote: RemoteStore, destination: BackupDestination, run: Callable[..., Any]) -> None:
        self.name = str(destination)
        self._remote = remote
        self._bucket = destination.bucket
        self._prefix = destination.prefix
        self._is_remote = bool(destination.remote)
        self._run = run

    def read(self, path: str, start: int = 0, length: int = 0) -> bytes:
        """See BackupFiles."""
        return self.read_version(path, "", start, length)

    def read_version(self, path: str, version_id: str, start: int, length: int) -> bytes:
        """As `read`; "" is the current version."""
        parameters = {"Range": f"bytes={start}-{start + length - 1}"} if length else {}
        if version_id:
            parameters["VersionId"] = version_id
        response = self.request("get_object", path, **parameters)
        with self._translating_errors(path), closing(response["Body"]) as body:
            return b"".join(iter(lambda: body.read(MIB), b""))

    def write(self, path: str, data: bytes) -> bool:
        """See BackupFiles. The remote verifies the MD5."""
        md5 = b64encode(self._run(lambda: hashlib.md5(data, usedforsecurity=False).digest())).decode()
        response = self.request("put_object", path, Body=data, ContentMD5=md5)
        return bool(response.get("VersionId", "null") != "null")

    def remove(self, path: str) -> bool:
        """See BackupFiles."""
        with suppress(Missing):
            return bool(self.request("delete_object", path).get("DeleteMarker"))
        return False

    def scan(self, folder: str) -> Iterator[tuple[str, int]]:
        """See BackupFiles."""
        return self._scan(f"{folder}/" if folder else "")

    def scan_names(self, prefix: str) -> list[tuple[str, int]]:
        """Name and size of the files whose names begin with `prefix`."""
        found = list(islice(self._scan(prefix), BACKUPS_LISTED_MAX + 1))
        if len(found) > BACKUPS_LISTED_MAX:
            raise Unavailable(f"{self.name}: more than {BACKUPS_LISTED_MAX} backups; use another prefix")
        return found

    def _scan(self, prefix: str) -> Iterator[tuple[str, int]]:
        position: dict[str, str] = {}
        while True:
            page = self.list_page("list_objects_v2", prefix, **position)
            for entry in page.get("Contents", ()):
                if not entry["Key"].endswith("/"):
                    yield self.path_of(entry["Key"]), entry["Size"]
            if not page.get("IsTruncated"):
                return
            position["ContinuationToken"] = page["NextContinuationToken"]

    def request(self, operation: str, path: str, **parameters: Any) -> dict[str, Any]:
        """The response of a boto3 operation on a file."""
        with self._translating_errors(path):
            return self._remote.call(operation, Bucket=self._bucket, Key=self._prefix + path, **parameters)

    def list_page(self, operation: str, prefix: str, **parameters: str) -> dict[str, Any]:
        """The response of a boto3 operation that lists the paths which begin with `prefix`."""
        with self._translating_errors(prefix):
            page = self._remote.call(operation, Bucket=self._bucket, Prefix=self._prefix + prefix, **parameters)
        if not _LISTING.search(page["Document"]):  # boto3 takes a web page for an empty bucket
            raise Unavailable(f"{self.name}: the listing is not from an S3 server")
        return page

    def path_of(self, key: str) -> str:
        """The path of a listed key."""
        return key.removeprefix(self._prefix)

    def remove_partial_files(self) -> None:
        """See BackupFiles. S3 stores an object completely or not at all."""

    def _authority_advice(self) -> str:
        if self._is_remote:
            return "for a private CA, repeat the remote's settings in `zapfs admin remote set`, and add --authorities"
        return (
            "for a private CA, copy its certificate to /usr/local/share/ca-certificates/backup.crt on every machine, "
            "and run update-ca-certificates"
        )

    @contextmanager
    def _translating_errors(self, path: str) -> Iterator[None]:
        try:
            yield
        except UntrustedCertificate as error:
            raise UntrustedCertificate(f"{error}; {error.remedy or self._authority_advice()}") from error
        except Unavailable as error:
            raise DestinationOutage(str(error)) from error
        except RemoteRefusal as refusal:
            if refusal.code in ("NoSuchKey", "NoSuchVersion"):
                raise Missing(f"{self.name}/{path} does not exist") from refusal
            if refusal.code == "InvalidRange":
                raise Corrupt(f"{self.name}/{path} is truncated") from refusal
            if refusal.status == 507 or "Quota" in refusal.code:
                raise Full(f"{self.name} is full: {refusal}") from refusal
            raise DestinationRefusal(f"{self.name}: {refusal}", is_denied=refusal.is_denied) from refusal
