"""The directories and S3 buckets that keep backups of the control state. They need no permission to read."""

import os
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from io import BytesIO
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from app.adapters.backup.files import translating_os_errors
from app.adapters.node_http import KeptConnections
from app.adapters.remote_reads import is_transient
from app.adapters.s3_client import S3Clients
from app.core.backup.destination import BackupDestination
from app.core.errors import DestinationOutage, Unavailable
from app.core.limits import (
    BACKUP_SECONDS_MAX,
    BACKUPS_LISTED_MAX,
    LIST_KEYS_MAX,
    MIB,
)
from app.ports.cluster import BackupFile
from app.ports.nodes import HttpResponse, NodeAddress, Readable
from app.runtime.durable_files import write_durably

_PARTIAL_SUFFIX: Final = ".zapfs-half"  # of files that are being written; no other program uses it
_RESPONSE_BYTES_MAX: Final = 2 * MIB  # a listing of 1,000 keys


class DirectoryTarget:
    """app.ports.cluster.BackupTarget: files that only their owner can read. A missing directory is created."""

    def __init__(self, directory: Path) -> None:
        self.name = str(directory)
        self._directory = directory

    def put(self, name: str, document: bytes) -> None:
        """See BackupTarget."""
        with translating_os_errors(self._directory):
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._remove_partial_files()
            write_durably(self._directory / name, document, suffix=_PARTIAL_SUFFIX)

    def _remove_partial_files(self) -> None:
        """Remove files of processes that were killed while they wrote. Raises OSError."""
        for partial in self._directory.glob(f"*{_PARTIAL_SUFFIX}"):
            partial.unlink(missing_ok=True)

    def list_backups(self) -> Sequence[BackupFile]:
        """See BackupTarget."""
        found = []
        with translating_os_errors(self._directory), suppress(FileNotFoundError):
            for entry in list(os.scandir(self._directory)):
                with suppress(FileNotFoundError):  # renamed or pruned meanwhile
                    if entry.is_file():
                        found.append(BackupFile(entry.name, entry.stat().st_size))
        return found

    def remove(self, name: str) -> None:
        """See BackupTarget."""
        with translating_os_errors(self._directory):
            (self._directory / name).unlink(missing_ok=True)


@dataclass(frozen=True, slots=True)
class BucketAddress:
    """A bucket and its credentials. `url`: http(s)://HOST[:PORT]/BUCKET[/PREFIX], in path style."""

    url: str
    region: str
    access_key: str
    secret_key: str = field(repr=False)


class _SingleUseConnections:
    """app.ports.nodes.NodeHttp with one connection per request and a bounded response.

    Backups are hours apart. An idle connection may not survive that, and the trusted certificates may change."""

    def send(
        self, address: NodeAddress, method: str, target: str, headers: Mapping[str, str], body: bytes | Readable = b""
    ) -> HttpResponse:
        """See NodeHttp."""
        import urllib3

        connections = KeptConnections(connect_s=BACKUP_SECONDS_MAX, silent_s=BACKUP_SECONDS_MAX, uses_proxy=True)
        with closing(connections.send(address, method, target, {**headers, "connection": "close"}, body)) as response:
            try:
                content = response.read(_RESPONSE_BYTES_MAX + 1)
            except urllib3.exceptions.HTTPError as error:
                raise Unavailable(f"the response is incomplete: {error}") from error
        if len(content) > _RESPONSE_BYTES_MAX:
            raise Unavailable(f"the response is larger than {_RESPONSE_BYTES_MAX} bytes")
        if method == "GET" and response.status == HTTPStatus.OK and b"ListBucketResult" not in content:
            raise Unavailable("the listing is not from an S3 server")  # boto3 would take a web page for an empty bucket
        return urllib3.HTTPResponse(BytesIO(content), response.headers, response.status, preload_content=False)


class BucketTarget:
    """app.ports.cluster.BackupTarget: objects below a prefix of a bucket. The first request loads boto3."""

    def __init__(self, address: BucketAddress) -> None:
        parts = urlsplit(address.url)
        self.name = address.url
        self._address = address
        self._server = NodeAddress(f"{parts.scheme}://{parts.netloc}")
        self._clients = S3Clients(_SingleUseConnections(), address.region)
        self._bucket, _, prefix = parts.path.strip("/").partition("/")
        self._prefix = prefix + "/" if prefix else ""
        self.destination = BackupDestination(url=self._server.url, bucket=self._bucket, prefix=self._prefix)

    def put(self, name: str, document: bytes) -> None:
        """See BackupTarget. S3 stores an object completely or not at all."""
        self._request("PUT", "put_object", Key=self._prefix + name, Body=document)

    def list_backups(self) -> Sequence[BackupFile]:
        """See BackupTarget. Raises Unavailable where more than BACKUPS_LISTED_MAX keys have the prefix."""
        query = {"MaxKeys": LIST_KEYS_MAX, "Prefix": self._prefix}
        found: list[BackupFile] = []
        while len(found) < BACKUPS_LISTED_MAX:
            page = self._request("GET", "list_objects_v2", **query)
            entries = page.get("Contents", [])
            found += [BackupFile(entry["Key"].removeprefix(self._prefix), entry["Size"]) for entry in entries]
            if not entries or not page.get("IsTruncated"):
                return found
            query["StartAfter"] = entries[-1]["Key"]
        raise Unavailable(f"{self.name}: more than {BACKUPS_LISTED_MAX} objects; use a dedicated prefix for backups")

    def remove(self, name: str) -> None:
        """See BackupTarget."""
        self._request("DELETE", "delete_object", Key=self._prefix + name)

    def _request(self, method: str, operation: str, **parameters: Any) -> Mapping[str, Any]:
        """The parsed response of a boto3 operation. Raises Unavailable."""
        from botocore.exceptions import BotoCoreError, ClientError
        from botocore.parsers import ResponseParserError

        try:
            client = self._clients.client(self._server, self._address.access_key, self._address.secret_key)
            response: Mapping[str, Any] = getattr(client, operation)(Bucket=self._bucket, **parameters)
        except ClientError as error:
            status = error.response["ResponseMetadata"]["HTTPStatusCode"]
            if method == "DELETE" and status == HTTPStatus.NOT_FOUND:
                return {}
            code = error.response.get("Error", {}).get("Code") or ""
            named = f" {code:.64}" if code.isalpha() else ""
            kind = DestinationOutage if is_transient(status, code) else Unavailable
            raise kind(f"{self.name}: {method} failed: {status}{named}") from error
        except ResponseParserError as error:
            raise Unavailable(f"{self.name}: {method} failed: the response is not from an S3 server") from error
        except (Unavailable, BotoCoreError) as error:
            raise DestinationOutage(f"{self.name}: {error}") from error
        except ValueError as error:
            raise Unavailable(f"{self.name}: {error}") from error
        return response
