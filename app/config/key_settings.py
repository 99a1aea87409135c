"""The settings of the root account and master keys; a part of `Settings`."""

from dataclasses import dataclass
from pathlib import Path

from app.config import values as form
from app.config.cluster_settings import ClusterSettings
from app.config.declaration import (
    ADMIN_ROLES,
    KEY_ROLES,
    KEYS,
    S3_ROLES,
    setting,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class KeySettings(ClusterSettings):
    """The credentials and keys that protect a store."""

    root_access_key: str = setting(
        (KEYS, ADMIN_ROLES),
        form.root_user,
        "",
        "text",
        "Access key of the root account. If unset, the first start generates a key pair and prints it or its location.",
    )
    root_secret_key: str = setting(
        (KEYS, ADMIN_ROLES), form.root_password, "", "text", "Secret key for root_access_key.", secret=True
    )
    iam_master_key: bytes = setting(
        (KEYS, KEY_ROLES),
        form.key32,
        b"",
        "BASE64",
        "32-byte key that encrypts all stored secrets. A single server generates one at its first start. In a cluster "
        "it is required, and must be the same on every manager and gateway.",
        secret=True,
    )
    iam_master_key_file: Path | None = setting(
        (KEYS, KEY_ROLES),
        form.path,
        None,
        "PATH",
        "File with one master key per line. The first key encrypts, and all keys decrypt. Changes are applied without "
        "a restart.",
    )
    iam_master_keys_decrypt_only: tuple[bytes, ...] = setting(
        (KEYS, KEY_ROLES),
        form.keys32,
        (),
        "BASE64,...",
        "Additional master keys that are used only for decryption during a key rotation.",
        secret=True,
        rare=True,
        old="iam_master_keys_more",
    )
    kms_services: tuple[str, ...] = setting(
        (KEYS, KEY_ROLES),
        form.kms_services,
        (),
        "NAME URL TOKEN_FILE,...",
        "External key services, such as Vault, that hold KMS keys. See docs/reference/encryption-keys.md.",
        rare=True,
    )
    kms_key_accounts: tuple[str, ...] = setting(
        (KEYS, S3_ROLES),
        form.account_restrictions,
        (),
        "KEY ACCOUNT...,...",
        "Restricts KMS keys to the buckets of these accounts. See docs/reference/users.md.",
        rare=True,
    )
    iam_seed: Path | None = setting(
        (KEYS, ADMIN_ROLES),
        form.path,
        None,
        "PATH",
        "TOML file with accounts, users and policies that are created at the first start.",
        rare=True,
    )
