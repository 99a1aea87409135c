"""The server's certificates: loaded from files, selected by SNI, and reloaded without a restart.

A renewal replaces certificate and key one after the other. Files that do not fit together are not used: the ones read
before stay in use until they do.
"""

import ssl
import stat
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key
from gevent.ssl import SSLContext

from app.core import pem
from app.core.limits import CERTIFICATE_FILE_BYTES_MAX, CERTIFICATE_WARNING_SECONDS
from app.runtime import pem_files
from app.runtime.memory_file import load_key_and_certificate

ALPN_PROTOCOLS: Final = ("http/1.1",)


class CertificateError(Exception):
    """A certificate cannot be used; the text names the file, the cause and what to do."""


class CertificateFiles(NamedTuple):
    """The paths of a certificate and its private key. `key` is the same file when it holds both."""

    certificate: Path
    key: Path


class _Stamp(NamedTuple):
    """Changes whenever a file is written or replaced."""

    inode: int
    modified_ns: int
    size: int


@dataclass(frozen=True, slots=True)
class Certificate:
    """A certificate in use.

    `names`: DNS names in lower case, which may start with `*.`, and IP addresses. `begins`, `expires`: seconds
    since the epoch. `serial`: of the certificate, in hexadecimal. `leaf`: the certificate without its chain, as PEM.
    """

    files: CertificateFiles
    names: tuple[str, ...]
    begins: float
    expires: float
    serial: str
    leaf: str
    context: SSLContext

    @property
    def lifetime_s(self) -> float:
        return self.expires - self.begins

    def expires_soon(self, now: float) -> bool:
        """A short-lived certificate does so only in the last sixth of its life, when its renewal is overdue."""
        return now >= self.expires - min(CERTIFICATE_WARNING_SECONDS, self.lifetime_s / 6)

    def warning(self, now: float) -> str:
        """Why clients refuse this certificate, or soon will; "" for none."""
        if not self.names:
            return f"{self.files.certificate} has no subjectAltName, so clients reject it"
        if now < self.begins:
            return f"{self.files.certificate} is not valid before {_utc(self.begins)}"
        if now >= self.expires:
            return f"{self.files.certificate} expired on {_utc(self.expires)}, so clients reject it; renew it"
        if self.expires_soon(now):
            return f"{self.files.certificate} expires on {_utc(self.expires)}; renew it"
        return ""


class CertificateChange(NamedTuple):
    """What became of changed files. `error`: why they are not used, "" when they are."""

    certificate: Path
    text: str
    error: str


class ServerCertificates:
    """The certificates of this server. The first is for clients that ask for no name or an unknown one.

    `context` is for all connections of the server and of its later forks: its session tickets work in all of them.
    """

    def __init__(self, files: Sequence[CertificateFiles]) -> None:
        """Raises CertificateError."""
        self._stamps = [_stamps(pair) for pair in files]
        self._errors = [""] * len(files)
        self.certificates = [read_certificate(pair) for pair in files]
        self.context = new_context()
        self.context.sni_callback = self._choose

    def refresh(self) -> Iterator[CertificateChange]:
        """Take over changed files. Yields what changed since the last call; the same error is yielded once."""
        for number, current in enumerate(self.certificates):
            stamps = _stamps(current.files)
            if stamps == self._stamps[number] and not self._errors[number]:
                continue
            try:
                found = read_certificate(current.files)
                if _stamps(current.files) != stamps:
                    continue  # it was written meanwhile; the next call reads it again
            except CertificateError as error:
                if str(error) != self._errors[number]:
                    self._errors[number] = str(error)
                    yield CertificateChange(current.files.certificate, "", str(error))
                continue
            self._stamps[number], self._errors[number] = stamps, ""
            self.certificates[number] = found
            if found.leaf != current.leaf:
                text = f"{found.files.certificate}: serial {found.serial}, valid until {_utc(found.expires)}"
                yield CertificateChange(found.files.certificate, text, "")

    @property
    def errors(self) -> list[str]:
        """Why changed files were not used by the last `refresh`."""
        return list(filter(None, self._errors))

    def warnings(self, now: float) -> Iterator[str]:
        """Why clients refuse certificates, or soon will. `now`: seconds since the epoch."""
        return filter(None, (one.warning(now) for one in self.certificates))

    def find(self, name: str | None) -> Certificate:
        """The certificate for a server name: the first that has it, else the first with a fitting wildcard, else the
        first of all (RFC 6125 section 6.4.3: a wildcard stands for one whole label)."""
        wanted = (name or "").lower().rstrip(".")
        wildcard = f"*.{wanted.partition('.')[2]}"
        for searched in (wanted, wildcard):
            for certificate in self.certificates:
                if searched in certificate.names:
                    return certificate
        return self.certificates[0]

    def _choose(self, connection: Any, name: str | None, _: object) -> None:
        """The server-name callback; OpenSSL calls it for clients without a name too."""
        connection.context = self.find(name).context


def new_context() -> SSLContext:
    """A context for servers without a certificate yet: TLS 1.2 and 1.3, HTTP/1.1 only, no renegotiation."""
    context = SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.set_alpn_protocols(list(ALPN_PROTOCOLS))
    return context


def read_certificate(files: CertificateFiles) -> Certificate:
    """Read and check a certificate with its key. Raises CertificateError."""
    chain = _read_chain(files.certificate)
    leaf = chain[0]
    key, key_text = _read_key(files)
    _check_key(key, chain, files)
    context = new_context()
    try:
        load_key_and_certificate(context, b"".join([*(one.public_bytes(Encoding.PEM) for one in chain), key_text]))
    except (ssl.SSLError, OSError, ValueError) as error:
        raise CertificateError(f"{files.certificate} cannot be used: {error}") from error
    return Certificate(
        files,
        _names(leaf),
        leaf.not_valid_before_utc.timestamp(),
        leaf.not_valid_after_utc.timestamp(),
        f"{leaf.serial_number:x}",
        leaf.public_bytes(Encoding.PEM).decode("ascii"),
        context,
    )


def _stamps(files: CertificateFiles) -> tuple[_Stamp | None, ...]:
    """None for a file that cannot be read."""
    found: list[_Stamp | None] = []
    for path in files:
        try:
            status = path.stat()
            found.append(_Stamp(status.st_ino, status.st_mtime_ns, status.st_size))
        except OSError:
            found.append(None)
    return tuple(found)


def _read_chain(path: Path) -> list[x509.Certificate]:
    blocks = _read(path)
    if blocks and all(block.is_key for block in blocks):
        raise CertificateError(f"{path} contains a private key but no certificate; list key files in tls_keys")
    try:
        return [_load_certificate(block) for block in pem_files.certificates(blocks)]
    except ValueError as error:
        raise CertificateError(f"{path} {error}") from error


def _load_certificate(block: pem.PemBlock) -> x509.Certificate:
    try:
        return x509.load_der_x509_certificate(block.without_uses().der)
    except (ValueError, x509.InvalidVersion) as error:
        raise ValueError(f"has an invalid certificate at line {block.line}; request a new one") from error


def _read_key(files: CertificateFiles) -> tuple[PrivateKeyTypes, bytes]:
    """The key, and its rewritten text."""
    path = files.key
    try:
        block = pem_files.private_key(_read(path))
    except ValueError as error:
        raise CertificateError(f"{path} {error}") from error
    if block is None:
        where = "and tls_keys lists no key file for it" if path == files.certificate else "in PEM or DER format"
        raise CertificateError(f"{path} has no private key (-----BEGIN PRIVATE KEY-----) {where}")
    text = pem.write_blocks([block]).encode()
    try:
        return load_pem_private_key(text, None), text
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CertificateError(f"{path} has a damaged or unknown private key at line {block.line}") from error


def _read(path: Path) -> list[pem.PemBlock]:
    try:
        content, mode = pem_files.read_bounded(path, CERTIFICATE_FILE_BYTES_MAX)
    except pem_files.FileForbidden as error:
        raise CertificateError(
            f"{path} cannot be read by the server's user: change its group to that user's group, and chmod 640 it"
        ) from error
    except pem_files.PemError as error:
        raise CertificateError(str(error)) from error
    try:
        blocks = pem.read_blocks(content)
    except ValueError as error:
        raise CertificateError(f"{path} {error}") from error
    if any(block.is_key for block in blocks) and mode & stat.S_IRWXO:
        raise CertificateError(f"{path} has a private key and can be read by other users: chmod o= {path}")
    return blocks


def _check_key(key: PrivateKeyTypes, chain: list[x509.Certificate], files: CertificateFiles) -> None:
    """Raises CertificateError unless `key` belongs to the first certificate."""
    wanted = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    owners = [one.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo) == wanted for one in chain]
    if owners[0]:
        return
    if any(owners):
        raise CertificateError(f"{files.certificate} must begin with the server certificate, followed by its chain")
    raise CertificateError(f"{files.key} is not the key of {files.certificate}")


def _names(leaf: x509.Certificate) -> tuple[str, ...]:
    try:
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    addresses = [str(address) for address in names.get_values_for_type(x509.IPAddress)]
    return tuple(name.lower() for name in [*names.get_values_for_type(x509.DNSName), *addresses])


def _utc(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M UTC")
