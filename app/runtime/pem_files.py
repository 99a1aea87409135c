"""Reads files of certificates and keys with app.core.pem, and hands their rewritten text to OpenSSL."""

import os
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

from app.core import pem
from app.core.limits import MIB
from app.runtime.memory_file import memory_path
from app.runtime.presence import is_file

T = TypeVar("T")
_FILE_BYTES_MAX: Final = 16 * MIB  # the authorities of a system take less than 1 MiB


class PemError(ValueError):
    """A file cannot be used. The text names the file, the cause and the next step."""


class FileForbidden(PemError):
    """The process may not read the file."""


class FileTooLarge(PemError):
    """The file exceeds the caller's limit."""


def read_bounded(path: Path | str, bytes_max: int) -> tuple[bytes, int]:
    """The content of a file, and the mode of that same file. Raises PemError."""
    try:
        with open(path, "rb") as file:
            content, mode = file.read(bytes_max + 1), os.fstat(file.fileno()).st_mode
    except OSError as error:
        kind = FileForbidden if isinstance(error, PermissionError) else PemError
        raise kind(f"{path} cannot be read: {error.strerror}") from None
    if len(content) > bytes_max:
        raise FileTooLarge(f"{path} is larger than {bytes_max} bytes")
    return content, mode


def read_file(path: Path | str, parse: Callable[[bytes], T]) -> T:
    """What a function of this module or of app.core.pem makes of a file. Raises PemError."""
    content, _ = read_bounded(path, _FILE_BYTES_MAX)
    try:
        return parse(content)
    except ValueError as error:
        raise PemError(f"{path} {error}") from None


def certificates(blocks: Iterable[pem.PemBlock]) -> list[pem.PemBlock]:
    """Those of the blocks that are certificates: at least one, and all valid for OpenSSL. Raises ValueError."""
    found = [block for block in blocks if not block.is_key]
    if not found:
        raise ValueError("has no certificate in PEM or DER format (-----BEGIN CERTIFICATE-----)")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for block in found:
        try:
            context.load_verify_locations(cadata=pem.write_blocks([block.without_uses()]))
        except ssl.SSLError:
            raise ValueError(f"has a damaged or truncated certificate at line {block.line}; copy it again") from None
    return found


def private_key(blocks: Iterable[pem.PemBlock]) -> pem.PemBlock | None:
    """The first one, as with OpenSSL. Raises ValueError."""
    key = next((block for block in blocks if block.is_key), None)
    if key is not None and key.label == pem.ENCRYPTED_KEY:
        raise ValueError(
            "has an encrypted key, which is not supported; to decrypt it, run: openssl pkey -in FILE -out NEW"
        )
    return key


def parse_authorities(content: bytes | str) -> str:
    """The certificates of a CA file, as PEM. Raises ValueError."""
    return pem.write_blocks(certificates(pem.read_blocks(content)))


def parse_further_authorities(content: bytes | str) -> str:
    """As `parse_authorities`, for those that are trusted besides the system's, so that the input may be empty.

    The result may be stored or sent. Releases up to 0.6.0 skip a TRUSTED CERTIFICATE there, so only one that must not
    be trusted keeps that form.
    """
    blocks = certificates(pem.read_blocks(content)) if content.strip() else []
    return pem.write_blocks(block if block.is_distrusted() else block.without_uses() for block in blocks)


def read_authority_folder(folder: Path) -> str:
    """The further authorities in MinIO's folder `CAs`, where other files are ignored. Raises PemError."""

    def parse(content: bytes) -> str:
        has_certificate = any(not block.is_key for block in pem.read_blocks(content))
        return parse_further_authorities(content) if has_certificate else ""

    return "".join(read_file(path, parse) for path in sorted(folder.glob("*")) if is_file(path))


def parse_identity(content: bytes) -> str:
    """A certificate, its chain and its key, as PEM. Raises ValueError."""
    blocks = pem.read_blocks(content)
    if (key := private_key(blocks)) is None:
        raise ValueError("has no private key (-----BEGIN PRIVATE KEY-----); append it to the certificate")
    return pem.write_blocks([*(block.without_uses() for block in certificates(blocks)), key])


def trust(context: ssl.SSLContext, authorities: str) -> None:
    """Add certificate authorities, given as PEM, to a context. Raises OSError."""
    with suppress(ValueError):  # earlier releases stored the text as it was given, if OpenSSL accepted it
        authorities = pem.write_blocks(block for block in pem.read_blocks(authorities) if not block.is_key)
    content = authorities.encode("ascii", "ignore")
    if pem.TRUSTED_CERTIFICATE in authorities:  # OpenSSL reads those only from a file
        with memory_path(content) as path:
            context.load_verify_locations(path)
    elif content:
        context.load_verify_locations(cadata=content.decode())
