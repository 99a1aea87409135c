"""The setting `minio_compatibility` in error messages, and which of MinIO's extensions of rules may be stored."""

from enum import Enum
from typing import Final

from app.core.errors import S3Error


def setting_hint(effect: str) -> str:
    """The sentence for an error that the setting would avoid. `effect`: what the server does with it."""
    return f"With the setting minio_compatibility, {effect}."


class Extensions(Enum):
    """Whether MinIO's extensions may be used. WAITING: the setting is on, but a node of an older release would
    ignore or reject them."""

    OFF = "off"
    WAITING = "waiting"
    ON = "on"

    @classmethod
    def of(cls, *, is_enabled: bool, are_readable: bool) -> "Extensions":
        """Return the state of the extensions. `are_readable`: whether every node can read them."""
        return cls.OFF if not is_enabled else cls.ON if are_readable else cls.WAITING

    def require(self, feature: str, code: str, fields: dict[str, str] | None = None) -> None:
        """Raises S3Error `code` unless the extension `feature` may be used."""
        if self is not Extensions.ON:
            raise S3Error(code, f"{feature} is an extension of MinIO. {_ADVICE[self]}", fields=fields or {})


_ADVICE: Final = {
    Extensions.OFF: "It requires the setting minio_compatibility.",
    Extensions.WAITING: "It is available once every node of the cluster has been upgraded.",
}
