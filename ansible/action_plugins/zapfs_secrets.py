"""Creates the file of the cluster's secrets, and adds those that it does not have yet.

The file is encrypted when ansible was given a vault password. Secrets never leave this process but into that file.
"""

import base64
import os
import secrets
import string
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

import yaml
from ansible.plugins.action import ActionBase
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)


def _key() -> str:
    return base64.b64encode(secrets.token_bytes(32)).decode()


def _access_key() -> str:
    return "AKIA" + "".join(secrets.choice(string.ascii_uppercase + "234567") for _ in range(16))


def _password() -> str:
    """Without characters that a URL or SQL would read in another way."""
    return secrets.token_hex(24)


SECRETS: Final[Mapping[str, Callable[[], str]]] = {
    "zapfs_root_access_key": _access_key,
    "zapfs_root_secret_key": lambda: secrets.token_urlsafe(30),
    "zapfs_cluster_secret": _key,
    "zapfs_iam_master_key": _key,
    "zapfs_database_password": _password,
    "zapfs_database_migration_password": _password,
    "zapfs_metrics_token": _password,
}
_CURRENT: Final = "zapfs_cluster_secret"
_NEXT: Final = "zapfs_cluster_secret_next"
_PREVIOUS: Final = "zapfs_cluster_secret_previous"
AUTHORITY_DAYS: Final = 3650
CERTIFICATE_DAYS: Final = 820
"""The most that clients of Apple accept. A certificate is renewed when half of it is over."""
_HEAD: Final = """\
# The secrets of this cluster, made once. Keep a copy in another place: without zapfs_iam_master_key no stored secret
# can be read. zapfs_root_access_key and zapfs_root_secret_key are root's credentials for S3 and `zapfs admin`.
"""


def rotated(known: Mapping[str, str], step: str) -> dict[str, str]:
    """The secrets after one step of a rotation: accept, use or retire. Every node must apply it before the next step.

    A step that is already done changes nothing, so an interrupted rotation resumes when all steps are run again.
    """
    after = dict(known)
    if step == "accept" and _NEXT not in known and _PREVIOUS not in known:
        after[_NEXT] = _key()
    elif step == "use" and _NEXT in known:
        after[_PREVIOUS], after[_CURRENT] = known[_CURRENT], after.pop(_NEXT)
    elif step == "retire":
        after.pop(_PREVIOUS, None)
    return after


def completed(known: Mapping[str, str]) -> dict[str, str]:
    """Return `known` with its missing secrets generated. A new cluster also gets TLS between its nodes."""
    new_cluster = {} if known else {"zapfs_node_tls": "true"}
    return {**known, **{name: make() for name, make in SECRETS.items() if not known.get(name)}, **new_cluster}


def with_found(known: Mapping[str, str], master_keys: Sequence[str], root: Sequence[str]) -> dict[str, str]:
    """Return `known` with the secrets that `zapfs node` has generated. `root`: its credentials, or nothing.

    No secret is replaced, because the file may have its only copy. Older backups need the earlier master keys.
    Raises ValueError.
    """
    stored = known.get("zapfs_iam_master_key", "").split()
    if stored and not set(stored) & set(master_keys):
        raise ValueError("it has the secrets of another cluster. Set zapfs_secrets_file to another file")
    keys = dict.fromkeys([*master_keys, *stored])
    credentials = dict(zip(("zapfs_root_access_key", "zapfs_root_secret_key"), root, strict=False))
    return {**credentials, **known, "zapfs_iam_master_key": "\n".join(keys)}


def certificates(known: Mapping[str, str], names: list[str], now: datetime) -> dict[str, str]:
    """What is missing in `known`, as PEM: an authority, and a certificate of it that is valid for exactly `names`."""
    made: dict[str, str] = {}
    if not known.get("zapfs_authority_key"):
        made = _issue("zapfs_authority", {}, [], now)
    current = known.get("zapfs_made_certificate")
    if made or not current or not _serves(x509.load_pem_x509_certificate(current.encode()), names, now):
        made |= _issue("zapfs_made", {**known, **made}, names, now)
    return made


def _serves(certificate: x509.Certificate, names: list[str], now: datetime) -> bool:
    found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return {str(name.value) for name in found} == set(names) and (
        certificate.not_valid_after_utc - now > timedelta(days=CERTIFICATE_DAYS / 2)
    )


def _issue(what: str, issuer: Mapping[str, str], names: list[str], now: datetime) -> dict[str, str]:
    """A key and a certificate, signed by the authority in `issuer`; without one it is an authority itself."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ZapFS" if names else "ZapFS authority")])
    signer, parent = key, subject
    if issuer:
        parent = x509.load_pem_x509_certificate(issuer["zapfs_authority_certificate"].encode()).subject
        signer = load_pem_private_key(issuer["zapfs_authority_key"].encode(), None)  # type: ignore[assignment]
    days = CERTIFICATE_DAYS if issuer else AUTHORITY_DAYS
    builder = (
        x509.CertificateBuilder(parent, subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))  # clocks differ
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=not issuer, path_length=None if issuer else 0), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    )
    if issuer:
        usage = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH])
        alternative = x509.SubjectAlternativeName([_general_name(name) for name in names])
        builder = builder.add_extension(usage, critical=False).add_extension(alternative, critical=False)
    else:
        uses = dict.fromkeys(
            ("digital_signature", "content_commitment", "key_encipherment", "data_encipherment", "key_agreement"), False
        )
        signs = x509.KeyUsage(**uses, key_cert_sign=True, crl_sign=True, encipher_only=False, decipher_only=False)
        builder = builder.add_extension(signs, critical=True)
    return {
        f"{what}_certificate": builder.sign(signer, hashes.SHA256()).public_bytes(Encoding.PEM).decode(),
        f"{what}_key": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
    }


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        return x509.DNSName(name)


class _Dumper(yaml.SafeDumper):
    """Writes PEM as it stands, line by line."""


_Dumper.add_representer(
    str,
    lambda dumper, text: dumper.represent_scalar("tag:yaml.org,2002:str", text, "|" if "\n" in text else None),
)


class ActionModule(ActionBase):  # type: ignore[misc]
    """Maintains the secrets file. Usage: `zapfs_secrets: {path: FILE, tls_names: [NAME], rotation: STEP}`. Check mode
    writes nothing. With `master_keys` and `root`, it records these and generates no secrets of a cluster.

    With names, the file also gets a certificate for them and its authority; zapfs_ca.pem beside it is for clients.
    """

    _VALID_ARGS = frozenset({"path", "tls_names", "rotation", "master_keys", "root"})

    def run(self, tmp: str | None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        result: dict[str, Any] = super().run(tmp, task_vars)
        try:
            return result | self._update(Path(self._task.args["path"]))
        except (OSError, ValueError) as error:
            return result | {"failed": True, "msg": str(error)}

    def _update(self, path: Path) -> dict[str, Any]:
        names = self._task.args.get("tls_names") or []
        found = self._loader.load_from_file(str(path)) if path.exists() else None
        known = {str(name): str(value) for name, value in (found or {}).items()}  # without tags of ansible
        if "master_keys" in self._task.args:
            wanted = with_found(known, *(list(map(str, self._task.args[name])) for name in ("master_keys", "root")))
        else:
            wanted = rotated(completed(known), self._task.args.get("rotation", ""))
        if names:
            wanted |= certificates(known, names, datetime.now(UTC))
        vault = self._loader._vault
        authority = path.with_name("zapfs_ca.pem")
        if not self._task.check_mode:
            if wanted != known:
                text = _HEAD + yaml.dump(wanted, Dumper=_Dumper, width=1000)
                _write(path, vault.encrypt(text) if vault.secrets else text.encode(), 0o600)
            if names and (wanted != known or not authority.exists()):
                _write(authority, wanted["zapfs_authority_certificate"].encode(), 0o644)
        return {"changed": wanted != known, "path": str(path), "encrypted": bool(vault.secrets)}


def _write(path: Path, content: bytes, mode: int) -> None:
    """Whole or not at all, and never readable by more than `mode` allows."""
    path.parent.mkdir(parents=True, exist_ok=True)
    part = path.with_name(f".{path.name}.{os.getpid()}")
    with open(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    part.rename(path)
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
