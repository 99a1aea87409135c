"""Key services outside ZapFS, which hold KMS keys."""

from typing import Protocol

from app.core.key_services import HeldMaterial


class KeyRefused(Exception):
    """The service responds and refuses: it does not have the key, or does not let this server use it."""


class CredentialsRefused(KeyRefused):
    """The service does not accept this server's token or access key. That says nothing about the key."""


class KeyService(Protocol):
    """One service."""

    def create(self, key: str) -> str:
        """A new secret of 32 bytes, encrypted by a key of the service. Raises KeyRefused, Unavailable."""

    def decrypt(self, key: str, ciphertext: str) -> bytes:
        """The secret. Raises KeyRefused, Unavailable."""

    def keep_access(self) -> float | None:
        """Renew the credentials if possible. Returns the seconds until they expire, None if they do not. Raises
        KeyRefused, Unavailable."""


class KeyServices(Protocol):
    """The services that the settings name."""

    def create(self, service: str, key: str) -> HeldMaterial:
        """New material that the service can decrypt. Raises KeyRefused, Unavailable."""

    def open(self, held: HeldMaterial, *, writing: bool) -> bytes:
        """The secret behind stored material: 32 bytes. It is kept for KEY_KEPT_SECONDS; for `writing` the service must
        have responded in the last KEY_FRESH_SECONDS. Raises KeyRefused, Unavailable."""
