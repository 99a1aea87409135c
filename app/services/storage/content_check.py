"""Verifies the stored bytes of an object against its checksum."""

from collections.abc import Callable

from app.core.callbacks import do_nothing
from app.core.checksums import DIGEST_BYTES, hasher
from app.core.encryption import DataKey
from app.core.errors import Corrupt
from app.core.model import Checksum, Version
from app.services.storage.decryption import FrameDecryptor
from app.services.storage.reader import StoredContent


class ContentCheck:
    """Decrypts the stored bytes of a content, in pieces of any size, and compares them with its checksum. It can check
    nothing with SSE-C. `on_plaintext` gets each piece before the checksum is known."""

    def __init__(
        self,
        version: Version,
        content: StoredContent,
        key: DataKey | None,
        on_plaintext: Callable[[memoryview], object] = do_nothing,
    ) -> None:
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
                raise Corrupt("the data does not match its checksum")
