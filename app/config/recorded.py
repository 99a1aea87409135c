"""The settings that stored buckets, objects and policies depend on. A recovery file records them."""

from typing import Final

from app.config.settings import Settings, plain_value

_NAMES: Final = (
    "region",
    "regions",
    "storage_classes",
    "kms_services",
    "kms_key_accounts",
    "notification_targets",
    "notification_target_accounts",
    "minio_compatibility",
    "s3_domain",
    "website_domain",
    "ldap_url",
    "ldap_role_map",
)


def recorded_settings(settings: Settings) -> dict[str, object]:
    """Their values, as a settings file has them."""
    return {name: plain_value(getattr(settings, name)) for name in _NAMES}
