"""Backups of the control state: their format, and the directories and S3 buckets that keep them.

Format: a readable line `zapfs-backup 1 {"key": …, "version": …, "cluster_id": …, "database_id": …, "made_ms": …}`, then
encrypted pieces, each after its length (4 bytes, big-endian). A piece is authenticated together with the line, its
number and whether it is the last one, so that none can be moved or left out. Decrypted and joined they are a zstd frame
of the state's document (state_file.py), without the managers and the outcomes of commands.

Manual: docs/internals/cluster.md.
"""

import json
import os
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from hashlib import sha256
from http import HTTPStatus
from io import BytesIO
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import zstandard

from app.adapters.cluster import state_file
from app.adapters.cluster.state_file import to_json
from app.adapters.kms.local import Sealer
from app.adapters.node_http import KeptConnections
from app.adapters.s3_client import S3Clients
from app.core.cluster import ClusterState
from app.core.errors import Corrupt, Full, Unavailable
from app.core.limits import (
    BACKUP_HEAD_BYTES_MAX,
    BACKUP_PIECE_BYTES,
    BACKUP_SECONDS_MAX,
    BACKUPS_LISTED_MAX,
    LIST_KEYS_MAX,
    MIB,
    RAFT_SNAPSHOT_BYTES_MAX,
)
from app.ports.cluster import BackupFile
from app.ports.nodes import HttpResponse, NodeAddress, Readable
from app.runtime.durable_files import write_durably

PURPOSE: Final = "backup"
_MAGIC: Final = b"zapfs-backup "
_FORM: Final = b"1"
_LENGTH_BYTES: Final = 4


class BackupFormat:
    """Encodes and decodes backups under the process's master keys."""

    def __init__(self, sealer: Sealer) -> None:
        self._sealer = sealer

    def encode(self, state: ClusterState, now_ms: int) -> bytes:
        """The backup of a state."""
        contents = replace(state, outcomes={}, managers={}, staged=None, restored="")
        body = zstandard.ZstdCompressor(level=3, write_checksum=True).compress(state_file.StateCodec().encode(contents))
        head = {
            "key": self._sealer.key_ids[0],
            "version": state.version,
            "cluster_id": state.cluster_id,
            "database_id": state.database_id,
            "made_ms": now_ms,
        }
        line = _MAGIC + _FORM + b" " + json.dumps(head).encode() + b"\n"
        box, digest = self._sealer.box(PURPOSE), sha256(line).digest()
        starts = range(0, len(body), BACKUP_PIECE_BYTES)
        document = [line]
        for number, start in enumerate(starts):
            last = start + BACKUP_PIECE_BYTES >= len(body)
            piece = box.seal(body[start : start + BACKUP_PIECE_BYTES], _associated_data(digest, number, last))
            document += [len(piece).to_bytes(_LENGTH_BYTES, "big"), piece]
        return b"".join(document)

    def decode(self, document: bytes) -> ClusterState:
        """The state in a backup, with its version. Raises Corrupt.

        The text says whether the backup is incomplete, changed, of a later release or under another master key.
        """
        line, head = _head(document)
        if head.get("key") not in self._sealer.key_ids:
            present = ", ".join(self._sealer.key_ids)
            raise Corrupt(f"the backup is encrypted with master key {head.get('key')}; this process has {present}")
        box, digest = self._sealer.box(PURPOSE), sha256(line).digest()
        at, number, body = len(line), 0, []
        while True:
            length = int.from_bytes(document[at : at + _LENGTH_BYTES], "big")
            piece = document[at + _LENGTH_BYTES : at + _LENGTH_BYTES + length]
            if len(piece) < length or not length:
                raise Corrupt("the backup is incomplete: its end is missing")
            at += _LENGTH_BYTES + length
            last = at == len(document)
            body.append(box.open(piece, _associated_data(digest, number, last), f"piece {number} of the backup"))
            number += 1
            if last:
                return state_file.StateCodec().decode(_decompressed(b"".join(body)))


def size_in_command(value: Any) -> int:
    """The number of bytes a value takes in an encoded command."""
    return len(json.dumps(to_json(value), separators=(",", ":")))


def _associated_data(digest: bytes, number: int, last: bool) -> bytes:
    return digest + number.to_bytes(8, "big") + bytes([last])


def _head(document: bytes) -> tuple[bytes, Mapping[str, Any]]:
    end = document.find(b"\n", 0, BACKUP_HEAD_BYTES_MAX) + 1
    magic, line = document[: len(_MAGIC)], document[:end]
    if magic != _MAGIC or not end:
        raise Corrupt("the file is not a backup of a control state")
    form, _, rest = line.removeprefix(_MAGIC).partition(b" ")
    if form != _FORM:
        raise Corrupt(f"the backup was written by a later release (format {form.decode(errors='replace')})")
    try:
        head = json.loads(rest)
    except ValueError:
        raise Corrupt("the backup's first line is damaged") from None
    if not isinstance(head, dict):
        raise Corrupt("the backup's first line is damaged")
    return line, head


def _decompressed(body: bytes) -> bytes:
    try:
        length = zstandard.get_frame_parameters(body).content_size
        if length > RAFT_SNAPSHOT_BYTES_MAX:
            raise Corrupt(f"the state in the backup has {length} bytes; the limit is {RAFT_SNAPSHOT_BYTES_MAX}")
        document: bytes = zstandard.ZstdDecompressor().decompress(body)
    except zstandard.ZstdError as error:
        raise Corrupt(f"the backup cannot be decompressed: {error}") from error
    return document


# Targets: a directory, or a bucket of any S3 server.


_PARTIAL_SUFFIX: Final = ".zapfs-half"  # of files that are being written; no other program uses it
_RESPONSE_BYTES_MAX: Final = 2 * MIB  # a listing of 1,000 keys


class DirectoryTarget:
    """app.ports.cluster.BackupTarget: files that only their owner can read. A missing directory is created."""

    def __init__(self, directory: Path) -> None:
        self.name = str(directory)
        self._directory = directory

    def put(self, name: str, document: bytes) -> None:
        """See BackupTarget."""
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._remove_partial_files()
            write_durably(self._directory / name, document, suffix=_PARTIAL_SUFFIX)
        except OSError as error:
            raise _store_error(self._directory, error) from error

    def _remove_partial_files(self) -> None:
        """Remove files of processes that were killed while they wrote. Raises OSError."""
        for partial in self._directory.glob(f"*{_PARTIAL_SUFFIX}"):
            partial.unlink(missing_ok=True)

    def list_backups(self) -> Sequence[BackupFile]:
        """See BackupTarget."""
        try:
            return [
                BackupFile(entry.name, entry.stat().st_size) for entry in os.scandir(self._directory) if entry.is_file()
            ]
        except FileNotFoundError:
            return []
        except OSError as error:
            raise _store_error(self._directory, error) from error

    def remove(self, name: str) -> None:
        """See BackupTarget."""
        try:
            (self._directory / name).unlink(missing_ok=True)
        except OSError as error:
            raise _store_error(self._directory, error) from error


def _store_error(directory: Path, error: OSError) -> Unavailable | Full:
    kind = Full if error.errno in (28, 122) else Unavailable  # ENOSPC, EDQUOT
    return kind(f"{directory}: {error.strerror}")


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

        connections = KeptConnections(connect_s=BACKUP_SECONDS_MAX, silent_s=BACKUP_SECONDS_MAX)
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
            raise Unavailable(f"{self.name}: {method} failed: {status}{named}") from error
        except ResponseParserError as error:
            raise Unavailable(f"{self.name}: {method} failed: the response is not from an S3 server") from error
        except (Unavailable, BotoCoreError, ValueError) as error:
            raise Unavailable(f"{self.name}: {error}") from error
        return response
