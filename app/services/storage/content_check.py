"""Verifies the stored bytes of an object against its checksum."""

from collections.abc import Callable
from typing import Final

from app.core.callbacks import do_nothing
from app.core.checksums import DIGEST_BYTES, hasher
from app.core.content_checks import has_several_chunks
from app.core.encryption import DataKey
from app.core.errors import Corrupt
from app.core.model import Checksum, Version
from app.services.storage.decryption import FrameDecryptor
from app.services.storage.reader import StoredContent

WRONG_CHECKSUM: Final = (
    "its chunks are intact, but its stored checksum does not match them; see "
    "docs/reference/recovery.md#an-etag-or-checksum-is-wrong"
)


def may_have_wrong_checksum(version: Version, content: StoredContent) -> bool:
    """Whether intact data may explain a mismatch. The ids of local chunks are independent evidence of that. Nothing but
    the checksum verifies the data of a tier."""
    attributes = version.attributes
    return attributes.is_here and has_several_chunks(content.size, is_encrypted=attributes.encryption is not None)


class ContentCheck:
    """Decrypts the stored bytes of a content, in pieces of any size, and compares them with its checksum. It can check
    nothing with SSE-C. `on_plaintext` gets each piece before the checksum is known.

    `on_wrong_checksum`: for a caller that verifies chunks against their ids. It is called in place of an error if the
    content `may_have_wrong_checksum`."""

    def __init__(
        self,
        version: Version,
        content: StoredContent,
        key: DataKey | None,
        on_plaintext: Callable[[memoryview], object] = do_nothing,
        on_wrong_checksum: Callable[[], object] | None = None,
    ) -> None:
        self._on_wrong_checksum = on_wrong_checksum if may_have_wrong_checksum(version, content) else None
        self._on_plaintext = on_plaintext
        size, checksum = content.size, content.checksum
        self._decryptor = FrameDecryptor(key, content.ref_id, size, 0, size) if key and size else None
        is_readable = self._decryptor is not None or version.attributes.encryption is None
        is_usable = checksum is not None and checksum.kind == "FULL_OBJECT" and checksum.algorithm in DIGEST_BYTES
        self._expected = (checksum, hasher(checksum.algorithm)) if checksum and is_usable and is_readable else None
        self._left = content.stored_size

    def update(self, piece: bytes | memoryview) -> None:
        """Raises Corrupt, at the latest for the last piece."""
        self._left -= len(piece)
        for plain in [memoryview(piece)] if self._decryptor is None else self._decryptor.feed(piece):
            self._on_plaintext(plain)
            if self._expected is not None:
                self._expected[1].update(plain)
        if self._expected is not None and not self._left:
            checksum, hashing = self._expected
            if Checksum.of(checksum.algorithm, hashing.digest()) != checksum:
                if self._on_wrong_checksum is None:
                    raise Corrupt("the data does not match its checksum")
                self._on_wrong_checksum()
