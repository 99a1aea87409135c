"""Determines whether a version can be read, from its key, its rows and the chunks that are known to be lost."""

from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress

from app.core.cluster.state import DELETED, SSE_S3_KEY, ClusterState
from app.core.encryption import wrapping_version
from app.core.errors import Corrupt, Missing, S3Error
from app.core.key_services import held_material
from app.core.model import ChunkEntry, Encryption, RefId, Version
from app.core.s3.encryption import SSE_C, SSE_S3
from app.services.census.register import LossRegister
from app.services.census.suspects import tier_object_id
from app.services.storage.encryption import ObjectEncryption
from app.services.storage.reader import ObjectReader


def missing_key(state: ClusterState, encryption: Encryption | None) -> str:
    """Why the key of a version no longer exists; "" if it does. A disabled key exists."""
    if encryption is None or encryption.scheme == SSE_C:
        return ""
    name = _key_name(encryption)
    key = state.kms_key(name)
    if key is None or key.state == DELETED:
        return f"its KMS key {name} {'does not exist' if key is None else 'was deleted'}"
    try:
        version = wrapping_version(encryption.wrapped)
    except Corrupt:
        return "its data key is damaged"
    return "" if version < len(key.versions) else f"version {version} of its KMS key {name} does not exist"


def _key_name(encryption: Encryption) -> str:
    return SSE_S3_KEY if encryption.scheme == SSE_S3 else encryption.key_id


class ObjectProbe:
    """Uses neither devices nor key services. Every method raises Unavailable for the database."""

    def __init__(
        self, register: LossRegister, reader: ObjectReader, sealing: ObjectEncryption, state: Callable[[], ClusterState]
    ) -> None:
        self._register = register
        self._reader = reader
        self._sealing = sealing
        self._state = state

    def key_problem(self, version: Version) -> str:
        """Why a version cannot be decrypted. A key that was rotated after a restore has the number, but not the
        material."""
        if problem := missing_key(self._state(), version.attributes.encryption):
            return problem
        try:
            if self._has_local_key(version):
                self._sealing.require_key(version)
        except Corrupt:
            return "its KMS key does not decrypt its data key"
        return ""

    def content_ids(self, version: Version) -> list[RefId]:
        """The contents of a version or its parts; none if its rows are inconsistent or were deleted."""
        with suppress(Missing, Corrupt):  # `problem` and fsck report inconsistent rows
            return [content.ref_id for content in self._reader.stored_contents(version)]
        return []

    def problem(self, version: Version) -> str:
        """Why a version is unreadable; "" if nothing is known against it. The caller must check that it has not changed
        meanwhile."""
        if problem := self.key_problem(version):
            return problem
        if not version.attributes.is_here:
            is_lost = self._register.is_lost_in_tier(tier_object_id(version))
            return (
                f"its object in the tier {version.attributes.storage_class} is missing or was replaced"
                if is_lost
                else ""
            )
        try:
            return self._content_problem(version)
        except (Missing, Corrupt) as error:
            return f"its record in the database is damaged: {error}"

    def _content_problem(self, version: Version) -> str:
        for content in self._reader.stored_contents(version):
            entries = self._reader.stored_entries(version, content)
            chunk_ids = [each.chunk_id for each in entries if isinstance(each, ChunkEntry)]
            if cause := self._register.cause_among(chunk_ids):
                return cause
            if not chunk_ids and self._has_local_key(version):  # encrypted inline bytes have no other checksum
                key = self._sealing.stored_data_key(version)
                with (
                    suppress(S3Error),  # archived
                    closing(self._reader.read_encrypted(version, None, content.start, content.size, key)) as pieces,
                ):
                    deque(pieces, 0)
        return ""

    def _has_local_key(self, version: Version) -> bool:
        encryption = version.attributes.encryption
        if encryption is None or encryption.scheme == SSE_C:
            return False
        key = self._state().kms_key(_key_name(encryption))
        return key is not None and key.enabled and not held_material(key.versions[wrapping_version(encryption.wrapped)])
