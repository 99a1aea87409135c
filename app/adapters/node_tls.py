"""Mutual TLS between the nodes of a cluster, from the cluster's secret.

- The certificate authority's key is derived from the secret. Every node that has the secret can issue certificates.
- Each process issues its own certificate at its start and keeps the key in memory only.
- Certificates do not expire. An end date would protect nothing, since the key ends with the process, and a wrong clock
  could stop the cluster.
- While the secret is being rotated, a node also trusts the authority of the secondary secret.

Manual: docs/internals/cluster.md.
"""

import datetime
import ssl
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from app.core.blob_protocol import derive_cluster_key
from app.runtime.memory_file import load_key_and_certificate

if TYPE_CHECKING:
    import grpc

CERTIFICATE_NAME: Final = "zapfs.internal"
"""The DNS name in every certificate. The node id is in the subject."""
_AUTHORITY: Final = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "zapfs cluster")])
_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551  # of P-256 (FIPS 186-4, D.1.2.3)
_BEGIN: Final = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)
_END: Final = datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC)  # RFC 5280, 4.1.2.5: no expiration


@dataclass(frozen=True, slots=True)
class TlsIdentity:
    """A process's key and certificate, and the authorities that it trusts, all as PEM."""

    key: bytes = field(repr=False)
    certificate: bytes
    authority: bytes


def create_identity(secret: bytes, node_id: str, secondary: bytes = b"") -> TlsIdentity:
    """Create a key and a certificate for `node_id`, issued by the authority of `secret` (32 bytes).

    The identity also trusts the authority of `secondary`, if there is one.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, node_id)])
    certificate = _certificate(name, key.public_key(), _authority_key(secret), x509.BasicConstraints(False, None))
    trusted = [_authority_key(one) for one in dict.fromkeys((secret, secondary)) if one]
    authorities = (_certificate(_AUTHORITY, one.public_key(), one, x509.BasicConstraints(True, 0)) for one in trusted)
    pem = serialization.Encoding.PEM
    key_pem = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return TlsIdentity(key_pem, certificate.public_bytes(pem), b"".join(one.public_bytes(pem) for one in authorities))


def server_credentials(identity: TlsIdentity) -> "grpc.ServerCredentials":
    """Credentials of a gRPC server that accepts only nodes of the cluster."""
    import grpc  # here, because the workers of gateways and file hosts use this module without gRPC

    key_and_certificate = (identity.key, identity.certificate)
    return grpc.ssl_server_credentials([key_and_certificate], identity.authority, require_client_auth=True)


def channel_credentials(identity: TlsIdentity) -> "grpc.ChannelCredentials":
    """Credentials of a gRPC channel. The channel also needs CHANNEL_OPTIONS."""
    import grpc  # see server_credentials

    return grpc.ssl_channel_credentials(identity.authority, identity.key, identity.certificate)


CHANNEL_OPTIONS: Final = (("grpc.ssl_target_name_override", CERTIFICATE_NAME),)


def socket_context(identity: TlsIdentity, *, server: bool, kind: type[ssl.SSLContext] | None = None) -> ssl.SSLContext:
    """A TLS 1.3 context for plain sockets. The peer must be a node of the cluster too. `kind`: the class of the
    context, if not that of the ssl module."""
    context = (kind or ssl.SSLContext)(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=identity.authority.decode())
    load_key_and_certificate(context, identity.key + identity.certificate)
    return context


def _authority_key(secret: bytes) -> ec.EllipticCurvePrivateKey:
    number = int.from_bytes(derive_cluster_key(secret, "tls authority"), "big")
    return ec.derive_private_key(number % (_ORDER - 1) + 1, ec.SECP256R1())


def _certificate(
    subject: x509.Name,
    public: ec.EllipticCurvePublicKey,
    signer: ec.EllipticCurvePrivateKey,
    constraints: x509.BasicConstraints,
) -> x509.Certificate:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(_AUTHORITY)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_BEGIN)
        .not_valid_after(_END)
        .add_extension(constraints, critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(CERTIFICATE_NAME)]), critical=False)
        # All authorities have the same name. With two of them, a verifier finds the issuer by these identifiers.
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
        .sign(signer, hashes.SHA256())
    )
