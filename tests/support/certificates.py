"""Certificates for tests: of an authority, or of a server that this process trusts as if the system did."""

import copy
import ipaddress
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from app.adapters import client_tls


class Authority:
    """A certification authority. `path`: its certificate."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "ca.pem"
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "test authority")])
        certificate = self._sign(self._name, self._key, (-1, 30), x509.BasicConstraints(ca=True, path_length=None))
        self.pem = certificate.public_bytes(Encoding.PEM)
        self.path.write_bytes(self.pem)

    def issue(self, *names: str, days: tuple[float, float] = (-1, 30), password: bytes = b"") -> tuple[bytes, bytes]:
        """(certificate, key) as PEM, for DNS names and IP addresses. `days`: first and last day of validity."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "server")])
        found = [_general_name(name) for name in names]
        extension = x509.SubjectAlternativeName(found) if found else x509.BasicConstraints(ca=False, path_length=None)
        certificate = self._sign(subject, key, days, extension)
        sealing = BestAvailableEncryption(password) if password else NoEncryption()
        return certificate.public_bytes(Encoding.PEM), key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, sealing)

    def intermediate(self) -> "Authority":
        """An authority that this one has certified. Its `path` and `context` remain those of the root."""
        other = copy.copy(self)
        other._key = ec.generate_private_key(ec.SECP256R1())
        other._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "intermediate authority")])
        signed = self._sign(other._name, other._key, (-1, 30), x509.BasicConstraints(ca=True, path_length=0))
        other.pem = signed.public_bytes(Encoding.PEM)
        return other

    def write(self, directory: Path, name: str, *names: str, days: tuple[float, float] = (-1, 30)) -> tuple[Path, Path]:
        """Files with a new certificate and its key, replaced one after the other as a renewal does."""
        paths = directory / f"{name}.crt", directory / f"{name}.key"
        for path, content in zip(paths, self.issue(*names, days=days), strict=True):
            fresh = path.with_suffix(".new")
            fresh.write_bytes(content)
            fresh.chmod(0o600)
            fresh.replace(path)
        return paths

    def context(self) -> ssl.SSLContext:
        """For clients that trust this authority. Like many private ones, it omits extensions that Python 3.13 wants."""
        context = ssl.create_default_context(cafile=self.path)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context

    def _sign(
        self,
        subject: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        days: tuple[float, float],
        extension: x509.ExtensionType,
    ) -> x509.Certificate:
        now = datetime.now(UTC)
        builder = x509.CertificateBuilder(issuer_name=self._name, subject_name=subject, public_key=key.public_key())
        builder = builder.serial_number(x509.random_serial_number()).add_extension(extension, critical=False)
        builder = builder.not_valid_before(now + timedelta(days[0])).not_valid_after(now + timedelta(days[1]))
        return builder.sign(self._key, hashes.SHA256())


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def certificate(path: Path, address: str = "127.0.0.1") -> None:
    """A key and its own certificate for an address, in one file."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, path.stem)])
    now, day = datetime.now(UTC), timedelta(days=1)
    signed = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - day, now + day)
        .add_extension(x509.SubjectAlternativeName([_general_name(address)]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    path.write_bytes(private + signed.public_bytes(Encoding.PEM))


@pytest.fixture
def contexts(monkeypatch):
    """Counts the TLS contexts made."""
    made, create = [], ssl.create_default_context
    monkeypatch.setattr(client_tls, "_cached", None)
    monkeypatch.setattr(ssl, "create_default_context", lambda **given: made.append(create(**given)) or made[-1])
    return made


@pytest.fixture
def pem(tmp_path, monkeypatch, contexts):
    """The file of a certificate that this process trusts."""
    certificate(tmp_path / "one.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "one.pem"))
    return tmp_path / "one.pem"
