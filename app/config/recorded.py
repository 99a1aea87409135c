"""The settings that stored buckets, objects and policies depend on, and those of the backup schedule.

A recovery file records them."""

from typing import Final

from app.config.settings import SETTINGS, Settings, plain_value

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
_SCHEDULE: Final = (
    "server_backup_to",
    "server_backup_metadata_only",
    "server_backup_interval_s",
    "server_backup_keep",
    "server_backup_keep_days",
    "server_backup_keep_weeks",
    "server_backup_min_age_s",
    "server_backup_bytes_per_s",
)
_SHARED_PREFIXES: Final = ("database_backup_", "gc_", "identity_", "ldap_", "lifecycle_", "oidc_")
_SHARED: Final = (
    *_NAMES,
    *_SCHEDULE,
    *("anonymous_access", "block_public_access", "cors_origins", "encrypt_by_default", "object_ownership"),
    *("audit_s3", "audit_webhook", "node_out_after_s", "public_s3_url", "sse_c_over_http", "trusted_proxies"),
    *("metrics_token", "minio_upload_expiry_s", "upload_expiry_s"),
)


def shared_settings(settings: Settings) -> dict[str, object]:
    """The settings that must be the same on all managers and gateways, unless they have their defaults."""
    names = (name for name in SETTINGS if name in _SHARED or name.startswith(_SHARED_PREFIXES))
    defaults = {"block_public_access": not settings.minio_compatibility}
    found = {
        name: plain_value(getattr(settings, name))
        for name in names
        if getattr(settings, name) != defaults.get(name, SETTINGS[name].default)
    }
    if settings.tls_certificates:  # each machine may have its own, so only their use counts
        found["tls_certificates"] = sorted(settings.tls_listeners)
    return found


def recorded_settings(settings: Settings) -> dict[str, object]:
    """Their values, as a settings file has them."""
    return {name: plain_value(getattr(settings, name)) for name in _NAMES}


def schedule_settings(settings: Settings) -> dict[str, object]:
    """The same for the schedule. A restore does not need them, so a change does not outdate a recovery file."""
    return {name: plain_value(getattr(settings, name)) for name in _SCHEDULE}
