"""The format of backups of the control state.

Format: a readable line `zapfs-backup 1 {"key": …, "version": …, "cluster_id": …, "database_id": …, "made_ms": …}`, then
encrypted pieces, each after its length (4 bytes, big-endian). A piece is authenticated together with the line, its
number and whether it is the last one, so that none can be moved or left out. Decrypted and joined they are a zstd frame
of the state's document (state_file.py), without the managers and the outcomes of commands.

Manual: docs/internals/cluster.md.
"""

import json
from collections.abc import Mapping
from dataclasses import replace
from hashlib import sha256
from typing import Any, Final

import zstandard

from app.adapters.cluster import state_file
from app.adapters.cluster.sealed_settings import open_settings
from app.adapters.kms.local import Sealer
from app.core.cluster import ClusterState
from app.core.cluster.machines import NO_ROSTER, Roster
from app.core.cluster.origin import NO_ORIGIN
from app.core.cluster.shared_settings import NOTHING_SHARED, SharedSettings
from app.core.cluster.site import NO_SITE
from app.core.errors import Corrupt
from app.core.limits import (
    BACKUP_HEAD_BYTES_MAX,
    BACKUP_PIECE_BYTES,
    RAFT_SNAPSHOT_BYTES_MAX,
)
from app.core.typed_json import to_json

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
        contents = replace(state, outcomes={}, managers={}, staged=None, restored="", imported="", origin=NO_ORIGIN)
        contents = replace(contents, site=NO_SITE)  # a restored copy is neither a primary nor a follower
        shared = state.roster.settings  # the machines, like the managers, are not restored
        contents = replace(
            contents, roster=Roster(1, settings=shared) if shared.version else NO_ROSTER, machine_reports={}
        )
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
        return replace(self._contents(document), roster=NO_ROSTER)

    def shared_settings(self, document: bytes) -> SharedSettings:
        """Those of a `zapfs node` cluster, which a restore does not apply. Raises Corrupt as `decode` does."""
        sealed = self._contents(document).roster.settings
        return open_settings(self._sealer, sealed.full) if sealed.version else NOTHING_SHARED

    def _contents(self, document: bytes) -> ClusterState:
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

    def decode_any(self, document: bytes) -> ClusterState:
        """As `decode`, but also accepts the unencrypted document from a node's data directory."""
        return state_file.StateCodec().decode(document) if state_file.is_document(document) else self.decode(document)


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
