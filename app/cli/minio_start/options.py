"""The table in which each flag and variable of MinIO, and of Bitnami's image, is translated, harmless or refused."""

import math
import re
from collections.abc import Callable, Mapping
from fnmatch import fnmatchcase
from typing import Any, Final, NamedTuple

from app.config.settings import SETTINGS

PREFIX: Final = "MINIO_"
TRANSLATED: Final = "translated"
HARMLESS: Final = "harmless"
REFUSED: Final = "refused"
_ON: Final = "on|true|yes|1|t|enabled?"
_OFF: Final = "off|false|no|0|f|disabled?"
_UNIT_SECONDS: Final = {
    "ns": 1e-9,
    "us": 1e-6,
    "\N{MICRO SIGN}s": 1e-6,
    "ms": 1e-3,
    "s": 1,
    "m": 60,
    "h": 3_600,
    "d": 86_400,
}
_DURATION_PART: Final = rf"([0-9]{{1,18}}(?:\.[0-9]*)?|\.[0-9]+)({'|'.join(_UNIT_SECONDS)})"


def is_on(value: str) -> bool:
    """Raises ValueError, so that a typing error does not turn a protection off."""
    if not re.fullmatch(f"{_ON}|{_OFF}", value.strip(), re.IGNORECASE):
        raise ValueError("must be on or off")
    return re.fullmatch(_ON, value.strip(), re.IGNORECASE) is not None


class Option(NamedTuple):
    """A row of the table.

    `names`: flags, with "=" if they take a value, and patterns of variables without PREFIX. `setting`: receives the
    value after `convert`, from the last name that is set. Other translations are in form.py and services.py.
    `unless`: matches the values of a refused option that are harmless."""

    kind: str
    names: str
    setting: str = ""
    convert: Callable[[str], object] | None = None
    advice: str = ""
    unless: str = _OFF


def _refused(names: str, advice: str, unless: str = _OFF) -> Option:
    return Option(REFUSED, names, advice=advice, unless=unless)


def _each(start: str, ends: str) -> str:
    return " ".join(start + end for end in ends.split())


def _ldap_filter(text: str) -> str:
    return text.replace("%s", "{user}").replace("%d", "{dn}")


def _ldap_base(text: str) -> str:
    if ";" in text:
        raise ValueError("ZapFS searches one base DN; name a common parent, and narrow the filter")
    return text


def _domains(text: str) -> str:
    """MinIO accepts an entry with a port, and also a URL, which matches no host name."""
    return ",".join(entry.partition(":")[0] for entry in text.split(",") if "://" not in entry)


def _seconds(text: str) -> int:
    """Of a duration as Go writes it, such as 1h30m, rounded up. MinIO replaces 0 by its default."""
    text = text.strip().removeprefix("+")
    if text != "0" and not re.fullmatch(f"(?:{_DURATION_PART})+", text):
        raise ValueError("must be a duration such as 24h or 90m")
    seconds = sum(float(count) * _UNIT_SECONDS[unit] for count, unit in re.findall(_DURATION_PART, text))
    return math.ceil(seconds) or int(_UNIT_SECONDS["d"])


def _scopes(text: str) -> str:
    return " ".join(dict.fromkeys(["openid", *text.replace(",", " ").split()]))


OPTIONS: Final = (
    # --- data, addresses, credentials and TLS
    Option(TRANSLATED, "CONFIG_ENV_FILE OPTS VOLUMES ARGS ENDPOINTS DATA_DIR DEFAULT_BUCKETS"),
    Option(TRANSLATED, "--address= --console-address= ADDRESS CONSOLE_ADDRESS API_PORT_NUMBER CONSOLE_PORT_NUMBER"),
    Option(TRANSLATED, "ROOT_USER ROOT_PASSWORD ACCESS_KEY SECRET_KEY ROOT_*_FILE ACCESS_KEY_FILE SECRET_KEY_FILE"),
    Option(TRANSLATED, "--certs-dir,-S= --config-dir,-C= CERTS_DIR SCHEME"),
    Option(TRANSLATED, "REGION_NAME REGION SITE_REGION", "region"),
    Option(TRANSLATED, "DOMAIN", "s3_domain", _domains),
    Option(TRANSLATED, "SERVER_URL", "public_s3_url"),
    Option(TRANSLATED, "API_STALE_UPLOADS_EXPIRY", "minio_upload_expiry_s", _seconds),
    Option(TRANSLATED, "COMPRESS COMPRESSION_ENABLE", "compression", lambda text: "zstd" if is_on(text) else "none"),
    _refused("CONFIG", "MinIO's YAML file is not read; use arguments and variables"),
    _refused("CERT_PASSWD", "decrypt private.key with `openssl pkey`"),
    _refused("--interface= INTERFACE", "name the interface's address in --address"),
    _refused("--ftp= --sftp=", "ZapFS serves only S3; `rclone serve` can provide FTP and SFTP"),
    _refused("DISTRIBUTED_MODE_ENABLED ETCD_ENDPOINTS DNS_WEBHOOK_*", "for a cluster, see docs/reference/cluster.md"),
    _refused("STORAGE_CLASS_STANDARD", "choose the redundancy as described in docs/reference/disks.md", "EC:[0-2]"),
    # --- protection
    Option(TRANSLATED, "BROWSER", "web_console", is_on),
    Option(TRANSLATED, "BROWSER_REDIRECT_URL", "public_console_url"),
    Option(TRANSLATED, "BROWSER_HSTS_SECONDS", "hsts_max_age_s"),
    Option(TRANSLATED, "API_CORS_ALLOW_ORIGIN", "cors_origins"),
    Option(TRANSLATED, "KMS_AUTO_ENCRYPTION", "encrypt_by_default", is_on),
    Option(TRANSLATED, "KMS_SECRET_KEY KMS_SECRET_KEY_FILE"),
    Option(TRANSLATED, "--anonymous"),
    _refused(
        "KMS_KES_* KMS_SERVER KMS_MASTER_KEY* KMS_VAULT_* SSE_MASTER_KEY* SSE_VAULT_* SSE_AUTO_ENCRYPTION",
        "see docs/reference/encryption-keys.md",
    ),
    _refused("API_ROOT_ACCESS", "root cannot be turned off; give it a long random password, and keep that secret", _ON),
    _refused("WORM", "create the buckets with object lock"),
    _refused("POLICY_PLUGIN_* POLICY_OPA_* IAM_OPA_* IAM_JWKS_*", "use IAM policies; see docs/reference/users.md"),
    _refused(
        "STS_DURATION BROWSER_SESSION_DURATION", "a sign-in lasts 12 hours", r"[1-9]\d*d|(1[2-9]|[2-9]\d|\d{3,})h"
    ),
    # --- external identity
    Option(TRANSLATED, _each("IDENTITY_OPENID_", "ENABLE CONFIG_URL CLAIM_NAME CLAIM_PREFIX")),
    Option(TRANSLATED, "IDENTITY_OPENID_CLIENT_ID", "oidc_client_id"),
    Option(TRANSLATED, "IDENTITY_OPENID_CLIENT_SECRET", "oidc_client_secret"),
    Option(TRANSLATED, "IDENTITY_OPENID_DISPLAY_NAME", "oidc_button"),
    Option(TRANSLATED, "IDENTITY_OPENID_SCOPES", "oidc_scopes", _scopes),
    Option(TRANSLATED, _each("IDENTITY_LDAP_", "ENABLE SERVER_ADDR SERVER_INSECURE SERVER_STARTTLS")),
    Option(TRANSLATED, "IDENTITY_LDAP_LOOKUP_BIND_DN", "ldap_bind_dn"),
    Option(TRANSLATED, "IDENTITY_LDAP_LOOKUP_BIND_PASSWORD", "ldap_bind_password"),
    Option(TRANSLATED, "IDENTITY_LDAP_USER_DN_SEARCH_BASE_DN", "ldap_user_base", _ldap_base),
    Option(TRANSLATED, "IDENTITY_LDAP_USER_DN_SEARCH_FILTER", "ldap_user_filter", _ldap_filter),
    Option(TRANSLATED, "IDENTITY_LDAP_GROUP_SEARCH_BASE_DN", "ldap_group_base", _ldap_base),
    Option(TRANSLATED, "IDENTITY_LDAP_GROUP_SEARCH_FILTER", "ldap_group_filter", _ldap_filter),
    Option(HARMLESS, "IDENTITY_*_COMMENT IDENTITY_OPENID_REDIRECT_URI*"),
    _refused(
        "IDENTITY_LDAP_TLS_SKIP_VERIFY", "put the directory's CA certificate into CAs in the certificate directory"
    ),
    _refused("IDENTITY_OPENID_ROLE_POLICY", "attach the policy to a group, and use `zapfs admin group map`"),
    _refused("IDENTITY_*", "see docs/reference/external-identity.md"),
    # --- events and the audit log
    Option(TRANSLATED, _each("NOTIFY_WEBHOOK_", "ENABLE* ENDPOINT* AUTH_TOKEN*")),
    Option(TRANSLATED, _each("AUDIT_WEBHOOK_", "ENABLE* ENDPOINT* AUTH_TOKEN*")),
    _refused("NOTIFY_WEBHOOK_CLIENT_* AUDIT_WEBHOOK_CLIENT_*", "authenticate to the webhook with a token"),
    _refused("NOTIFY_*_ENABLE*", "name the broker in ZAPFS_NOTIFICATION_TARGETS; see docs/reference/events.md"),
    _refused("AUDIT_*_ENABLE* AUDIT_LOGGER_*", "set ZAPFS_AUDIT_WEBHOOK or ZAPFS_AUDIT_FILE"),
    _refused("LAMBDA_*_ENABLE*", "ZapFS has no object lambdas"),
    # --- logs, tuning and MinIO's own services
    Option(HARMLESS, "--quiet --json --compat --no-compat --log-dir= --log-size= --log-compress --log-prefix="),
    Option(HARMLESS, "--listeners= --shutdown-timeout= --idle-timeout= --read-header-timeout= --conn-user-timeout="),
    Option(HARMLESS, "--conn-client-read-deadline= --conn-client-write-deadline= --conn-read-deadline="),
    Option(HARMLESS, "--conn-write-deadline= --dns-cache-ttl= --max-idle-conns-per-host= --crossdomain-xml="),
    Option(HARMLESS, "--memlimit= --send-buf-size= --recv-buf-size= MEMLIMIT *_BUF_SIZE *_TIMEOUT *_WORKERS LISTENERS"),
    Option(HARMLESS, "API_* AUDIT_* BATCH_* BROWSER_* CACHE* CALLHOME_* COMPRESS* CRAWLER_* DRIVE_* ETCD_* HEAL_*"),
    Option(HARMLESS, "ILM_* KMS_* LAMBDA_* LOG* NOTIFY_* PROMETHEUS_* SCANNER_* STORAGE_CLASS_* SUBNET_* UPDATE*"),
    Option(HARMLESS, "CI_CD CROSSDOMAIN_XML DNS_CACHE_TTL ERASURE_SET_DRIVE_COUNT FS_OSYNC HTTP_TRACE NTP_SERVER"),
    Option(HARMLESS, "MAX_IDLE_CONNS_PER_HOST PUBLIC_IPS ROOTD*_THRESHOLD_SIZE SITE_NAME SYNC_BOOT *_DEBUG*"),
    Option(HARMLESS, "DISTRIBUTED_NODES FORCE_NEW_KEYS SKIP_CLIENT USERNAME GROUPNAME UID GID"),
)
"""The first matching row applies. MinIO does not read other names either: applications and Kubernetes set many."""
FLAGS: Final = [name for option in OPTIONS for name in option.names.split() if name[0] == "-"]


def find_option(name: str) -> Option | None:
    """The row of a flag, or of a variable without PREFIX."""
    rows = ((re.split("[,=]", pattern)[0], option) for option in OPTIONS for pattern in option.names.split())
    return next((option for pattern, option in rows if fnmatchcase(name, pattern)), None)


def shown(name: str) -> str:
    """As the user wrote it."""
    return name if name[0] == "-" else PREFIX + name


def parse_setting(setting: str, name: str, value: str, convert: Callable[[str], object] | None = None) -> Any:
    """The value of the option `name` as that of a setting. Raises ValueError."""
    try:
        return SETTINGS[setting].metadata["parse"](convert(value) if convert else value)
    except ValueError as error:
        raise ValueError(f"{shown(name)}: {error}") from None


def switch(values: Mapping[str, str], name: str, default: str = "off") -> bool:
    """Whether a variable is on. Raises ValueError."""
    try:
        return is_on(values.get(name, default))
    except ValueError as error:
        raise ValueError(f"{shown(name)}: {error}") from None
