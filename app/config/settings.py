"""Declares every setting with its roles, subject, default, unit and description, and combines the sources of
settings.

A flag wins over an environment variable (ZAPFS_NAME), that over the TOML file, that over a systemd credential, and that
over the default. Only roles/ and app/cli read settings. `zapfs ROLE --help` and docs/settings.md are made from the data
here (reference.py): regenerate the page after a change.
"""

import base64
import re
from collections.abc import Mapping
from dataclasses import Field, dataclass, fields
from pathlib import Path
from typing import Any, Final

from app.config import values as form
from app.config.declaration import (
    ADDRESSES,
    BUCKETS,
    CLUSTER,
    DATABASE_MEMBER,
    KEYS,
    LOGS,
    RESOURCES,
    TASKS,
    TLS,
)
from app.config.declaration import FILE_HOST as FILE_HOST
from app.config.declaration import GATEWAY as GATEWAY
from app.config.declaration import MANAGER as MANAGER
from app.config.declaration import ROLES as ROLES
from app.config.declaration import SERVER as SERVER
from app.config.declaration import SUBJECTS as SUBJECTS
from app.config.declaration import setting as _setting
from app.config.secret_files import FILE_SUFFIX, SettingsLayer, read_secret_files, read_systemd_credentials
from app.config.sign_in_settings import SignInSettings, ldap_mistakes, oidc_mistakes
from app.config.values import Bind
from app.core import limits, memory_budgets
from app.core.typed_text import parse_toml
from app.runtime import processors

ENVIRONMENT_PREFIX: Final = "ZAPFS_"
CONFIG_VARIABLE: Final = "ZAPFS_CONFIG"
CLIENT_VARIABLES: Final = frozenset(
    f"ZAPFS_{name}"
    for name in ("ENDPOINT", "PROFILE", "PROFILES", "CA_FILE", "ACCESS_KEY", "SECRET_KEY", "SESSION_TOKEN", "TOKEN")
)
"""Variables of `zapfs admin` (app/cli/admin/client.py). A server started in the same shell ignores them."""
DEV_ACCESS_KEY: Final = "AKIAIOSFODNN7EXAMPLE"
DEV_SECRET_KEY: Final = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"  # noqa: S105 -- the example key of AWS's own documentation

_S3: Final = (SERVER, GATEWAY)
_ADMIN: Final = (SERVER, MANAGER)
_KEYS: Final = (SERVER, MANAGER, GATEWAY)
_CLUSTER: Final = (MANAGER, GATEWAY, FILE_HOST)
_WORKERS: Final = (SERVER, GATEWAY, FILE_HOST)

_BOOLEAN: Final = "true|false"
_LEVELS: Final = ("debug", "info", "warning", "error")
TLS_LISTENERS: Final = ("s3", "admin", "operations")
_OWNERSHIPS: Final = ("BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter")  # as in app/core/s3/acl.py
_STORAGE_CLASSES: Final = ("STANDARD", "REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING")


class SettingsError(Exception):
    """The settings are invalid. `mistakes`: every mistake found, one line each, naming where the value came from."""

    def __init__(self, mistakes: list[str]) -> None:
        self.mistakes = mistakes
        super().__init__("; ".join(mistakes))


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings(SignInSettings):
    """The settings of one start. Made by `resolve_settings`; every value is checked."""

    # --- data and addresses
    data_dir: Path = _setting(
        (ADDRESSES, ROLES), form.path, Path("data"), "PATH", "Directory in which this node stores its state."
    )
    devices: tuple[str, ...] = _setting(
        (ADDRESSES, (SERVER, FILE_HOST)),
        form.paths,
        (),
        "PATH,...",
        "Directories in which objects are stored, one per disk. Required on a file host. A server with several "
        "devices survives the loss of a disk; see docs/disks.md.",
        old="device",
    )
    index_dir: Path | None = _setting(
        (ADDRESSES, (SERVER, FILE_HOST)),
        form.path,
        None,
        "PATH",
        "Existing directory on an SSD for the indexes of the devices. By default, each device stores its own index; "
        "see docs/sizing.md.",
    )
    standby_dirs: tuple[str, ...] = _setting(
        (ADDRESSES, (SERVER,)),
        form.paths,
        (),
        "PATH,...",
        "Existing directories, one per SSD, that are preferred to the devices for the standbys of the database. "
        "See docs/disks.md.",
    )
    s3_bind: Bind = _setting(
        (ADDRESSES, _S3),
        form.bind,
        Bind("127.0.0.1", 8082),
        "HOST:PORT",
        "Address of the S3 API. Use 0.0.0.0:8082 to accept connections from other machines.",
    )
    admin_bind: Bind = _setting(
        (ADDRESSES, _ADMIN),
        form.bind,
        Bind("127.0.0.1", 8060),
        "HOST:PORT",
        "Address of the admin API, health checks and metrics.",
    )
    public_s3_url: str = _setting(
        (ADDRESSES, _ADMIN),
        form.origin_url,
        "",
        "http(s)://HOST:PORT",
        "Public URL of the S3 API, for links and client settings in the web console. Required behind a proxy or a "
        "mapped port. If unset, the console uses its own host with the S3 port, or a gateway in a cluster.",
    )
    public_console_url: str = _setting(
        (ADDRESSES, _ADMIN),
        form.console_url,
        "",
        "http(s)://HOST:PORT[/PATH]",
        "Public URL of the web console behind a proxy. With a path, the console is served at PATH/console/. An OIDC "
        "provider redirects users to this URL after sign-in.",
        rare=True,
    )
    web_console: bool = _setting(
        (ADDRESSES, _ADMIN), form.flag, True, _BOOLEAN, "Serve the web console at admin_bind.", rare=True
    )
    blob_bind: Bind = _setting(
        (ADDRESSES, (FILE_HOST,)),
        form.bind,
        Bind("127.0.0.1", 8081),
        "HOST:PORT",
        "Address at which other nodes read and write the data of this file host.",
    )
    ops_bind: Bind = _setting(
        (ADDRESSES, (GATEWAY, FILE_HOST)),
        form.bind,
        Bind("127.0.0.1", 8085),
        "HOST:PORT",
        "Address of health checks and metrics. On a gateway, it also serves the admin API for buckets.",
    )
    grpc_bind: Bind = _setting(
        (ADDRESSES, (MANAGER,)),
        form.bind,
        Bind("127.0.0.1", 8050),
        "HOST:PORT",
        "Address of the control plane (gRPC), to which all other nodes connect.",
    )
    raft_bind: Bind = _setting(
        (ADDRESSES, (MANAGER,)),
        form.bind,
        Bind("127.0.0.1", 8051),
        "HOST:PORT",
        "Address at which the managers replicate their log (Raft).",
    )
    advertise: str = _setting(
        (ADDRESSES, (*_CLUSTER, DATABASE_MEMBER)),
        form.address,
        "",
        "HOST:PORT",
        "Address that other nodes use to reach this node. Required if it differs from the listen address.",
    )
    initialize: bool = _setting(
        (ADDRESSES, (*ROLES, DATABASE_MEMBER)),
        form.flag,
        True,
        _BOOLEAN,
        "Create a new node if its directory is empty. Set it to false after the first start in a container, so that "
        "a missing volume prevents the start.",
        rare=True,
    )
    workers: int = _setting(
        (ADDRESSES, _WORKERS),
        form.whole_number(1, limits.WORKERS_MAX),
        min(4, processors.usable()),
        "processes",
        "Number of worker processes. More workers, up to one per CPU core, increase the rate of reads and large "
        "uploads. They slow down small writes, because each worker syncs its own.",
        shown_default="one per CPU core, at most 4",
    )
    dev: bool = _setting(
        (ADDRESSES, ROLES),
        form.flag,
        False,
        _BOOLEAN,
        "Use the public development credentials. The server can then listen only on loopback addresses.",
    )

    # --- TLS, see docs/tls.md
    tls_certificates: tuple[str, ...] = _setting(
        (TLS, ROLES),
        form.files,
        (),
        "PATH,...",
        "PEM files, each with a certificate and its chain. A client receives the certificate for the host name that "
        "it requests, or else the first one. If unset, connections are not encrypted. Changed files are reloaded "
        "without a restart.",
    )
    tls_keys: tuple[str, ...] = _setting(
        (TLS, ROLES),
        form.files,
        (),
        "PATH,...",
        "PEM files with the private keys of tls_certificates, in the same order. Not required if every certificate "
        "file also contains its key.",
    )
    tls_listeners: tuple[str, ...] = _setting(
        (TLS, ROLES),
        form.some_of(*TLS_LISTENERS),
        TLS_LISTENERS,
        "LISTENER,...",
        "Listeners that use TLS when certificates are configured: s3 (s3_bind), admin (admin_bind), operations "
        "(ops_bind).",
    )
    hsts_max_age_s: int = _setting(
        (TLS, ROLES),
        form.whole_number(0, 63_072_000),
        0,
        "seconds",
        "Time for which browsers use only HTTPS for this host name (Strict-Transport-Security). 0 omits the header.",
        rare=True,
    )

    # --- a cluster of several machines; `zapfs server` needs none of these
    node_id: str = _setting(
        (CLUSTER, _CLUSTER),
        form.node_id,
        "",
        "name",
        "Name of this node in the cluster. Required, and cannot be changed later.",
    )
    cluster_secret: bytes = _setting(
        (CLUSTER, (*_CLUSTER, DATABASE_MEMBER)),
        form.key32,
        b"",
        "BASE64",
        "32 random bytes with which the nodes of a cluster authenticate each other. Required, and must be the same on "
        "every node.",
        secret=True,
    )
    cluster_secret_secondary: bytes = _setting(
        (CLUSTER, (*_CLUSTER, DATABASE_MEMBER)),
        form.optional_key32,
        b"",
        "BASE64",
        "A second cluster secret that this node accepts from other nodes but does not use itself. Set it only while "
        "you rotate cluster_secret.",
        secret=True,
    )
    node_tls: str = _setting(
        (CLUSTER, (GATEWAY, FILE_HOST)),
        form.node_tls,
        "off",
        "off|prefer|require",
        "Mutual TLS for connections to file hosts. With prefer, this node uses TLS with every file host that supports "
        "it. With require (or true), it neither sends nor accepts plaintext. In a running cluster, set prefer on all "
        "nodes first.",
    )
    managers: tuple[str, ...] = _setting(
        (CLUSTER, (GATEWAY, FILE_HOST)),
        form.addresses,
        (),
        "HOST:PORT,...",
        "Control plane addresses of the managers. Required.",
    )
    zone: str = _setting(
        (CLUSTER, (FILE_HOST,)),
        form.zone,
        "default",
        "name",
        "Failure zone of this file host, such as its rack. Copies are spread over zones.",
    )
    metadata_url: str = _setting(
        (CLUSTER, (GATEWAY,)),
        form.metadata_url,
        "",
        "mysql://USER:PASSWORD@HOST:PORT/NAME",
        "MySQL or MariaDB database that all gateways share. For a replicated database, list all its servers, separated "
        "by commas. If unset, a single gateway uses SQLite.",
        secret=True,
    )
    metadata_verify_members: bool = _setting(
        (CLUSTER, (GATEWAY,)),
        form.flag,
        False,
        _BOOLEAN,
        "Require TLS to the database, with a certificate that was issued from cluster_secret. Use it with members "
        "that `zapfs database serve` runs.",
    )
    metadata_connections: int = _setting(
        (CLUSTER, (GATEWAY,)),
        form.whole_number(1, 256),
        16,
        "connections",
        "Maximum number of concurrent database connections per worker.",
        rare=True,
    )
    metadata_replicas: int = _setting(
        (CLUSTER, (GATEWAY,)),
        form.whole_number(0, 16),
        0,
        "hosts",
        "Number of database hosts that can fail without losing an acknowledged write, as reported in the status. 0 "
        "queries the database. Set it for a managed database whose replicas are not visible to clients.",
        rare=True,
    )
    bootstrap: bool = _setting(
        (CLUSTER, (MANAGER,)),
        form.flag,
        False,
        _BOOLEAN,
        "Bootstrap a new cluster with this manager. If the cluster already exists, the manager continues as its "
        "member.",
    )
    join_manager: str = _setting(
        (CLUSTER, (MANAGER,)),
        form.address,
        "",
        "HOST:PORT",
        "Control plane address of a running manager whose cluster this manager joins.",
        old="join",
    )
    raft_dir: Path = _setting(
        (CLUSTER, (MANAGER,)), form.path, Path("data/raft"), "PATH", "Directory of the manager's log and snapshots."
    )
    node_out_after_s: int = _setting(
        (CLUSTER, (SERVER, MANAGER)),
        form.whole_number(0, 604_800),
        900,
        "seconds",
        "Time after which an unreachable file host, or an unavailable disk of a server, is marked out and its data is "
        "rebuilt on the others. 0 disables this.",
        old="out_after_s",
    )
    raft_election_ms: int = _setting(
        (CLUSTER, (MANAGER,)),
        form.whole_number(100, 10_000),
        300,
        "milliseconds",
        "Minimum time without a message from the leader before a manager starts an election. The actual timeout is up "
        "to twice as long.",
        rare=True,
    )

    # --- root account and master keys
    root_access_key: str = _setting(
        (KEYS, _ADMIN),
        form.root_user,
        "",
        "text",
        "Access key of the root account. If unset, the first start generates a key pair and prints it or its location.",
    )
    root_secret_key: str = _setting(
        (KEYS, _ADMIN), form.root_password, "", "text", "Secret key for root_access_key.", secret=True
    )
    iam_master_key: bytes = _setting(
        (KEYS, _KEYS),
        form.key32,
        b"",
        "BASE64",
        "32-byte key that encrypts all stored secrets. A single server generates one at its first start. In a cluster "
        "it is required, and must be the same on every manager and gateway.",
        secret=True,
    )
    iam_master_key_file: Path | None = _setting(
        (KEYS, _KEYS),
        form.path,
        None,
        "PATH",
        "File with one master key per line. The first key encrypts, and all keys decrypt. Changes are applied without "
        "a restart.",
    )
    iam_master_keys_decrypt_only: tuple[bytes, ...] = _setting(
        (KEYS, _KEYS),
        form.keys32,
        (),
        "BASE64,...",
        "Additional master keys that are used only for decryption during a key rotation.",
        secret=True,
        rare=True,
        old="iam_master_keys_more",
    )
    kms_services: tuple[str, ...] = _setting(
        (KEYS, _KEYS),
        form.kms_services,
        (),
        "NAME URL TOKEN_FILE,...",
        "External key services, such as Vault, that hold KMS keys. See docs/encryption-keys.md.",
        rare=True,
    )
    kms_key_accounts: tuple[str, ...] = _setting(
        (KEYS, _S3),
        form.account_restrictions,
        (),
        "KEY ACCOUNT...,...",
        "Restricts KMS keys to the buckets of these accounts. See docs/rule-permissions.md.",
        rare=True,
    )
    iam_seed: Path | None = _setting(
        (KEYS, _ADMIN),
        form.path,
        None,
        "PATH",
        "TOML file with accounts, users and policies that are created at the first start.",
        rare=True,
    )

    # --- buckets and objects
    region: str = _setting(
        (BUCKETS, _KEYS),
        form.region,
        "us-east-1",
        "name",
        "Region of the buckets. Requests may be signed for any region.",
    )
    s3_domain: tuple[str, ...] = _setting(
        (BUCKETS, _S3),
        form.host_names,
        (),
        "DOMAIN,...",
        "Domains for virtual-hosted-style requests (BUCKET.DOMAIN). Path-style requests always work.",
    )
    website_domain: tuple[str, ...] = _setting(
        (BUCKETS, _S3),
        form.host_names,
        (),
        "DOMAIN,...",
        "Domains under which buckets are served as websites: BUCKET.DOMAIN.",
    )
    trusted_proxies: tuple[str, ...] = _setting(
        (ADDRESSES, ROLES),
        form.networks,
        (),
        "NETWORK,...",
        "Networks of reverse proxies, such as 10.0.0.5/32. X-Forwarded-For and X-Forwarded-Proto headers are accepted "
        "only from these networks. This applies to S3, the admin API and the console. Each listed peer can claim any "
        "client address.",
    )
    buckets: tuple[str, ...] = _setting(
        (BUCKETS, _S3),
        form.bucket_names,
        (),
        "NAME,...",
        "Buckets that are created for the root account at each start, before the server is ready. Existing buckets are "
        "not changed. See docs/declared-state.md.",
    )
    anonymous_access: tuple[str, ...] = _setting(
        (BUCKETS, _S3),
        form.access_levels,
        (),
        "NAME:LEVEL,...",
        "Access for anonymous clients that a bucket in `buckets` gets when it is created: download, upload or public "
        "(both). It has no effect with `block_public_access`.",
        rare=True,
    )
    cors_origins: tuple[str, ...] = _setting(
        (BUCKETS, _S3),
        form.origin_patterns,
        ("*",),
        "ORIGIN,...",
        "With `minio_compatibility`, the origins that buckets without CORS rules allow. They can contain * and ?.",
        rare=True,
    )
    compression: str = _setting(
        (BUCKETS, (SERVER,)),
        form.one_of("none", "zstd"),
        "none",
        "none|zstd",
        "Compress new data. Data that does not compress is stored and served as usual. With devices, it applies when "
        "the storage class STANDARD is defined for them. See docs/compression.md.",
    )
    encrypt_by_default: bool = _setting(
        (BUCKETS, _S3),
        form.flag,
        False,
        _BOOLEAN,
        "New buckets encrypt objects (SSE-S3), as on AWS. Encrypted objects are not deduplicated, and reading them "
        "takes more CPU time.",
    )
    minio_compatibility: bool = _setting(
        (BUCKETS, _S3),
        form.flag,
        False,
        _BOOLEAN,
        "Behave as MinIO does where it differs from AWS, and serve its health checks and admin API under /minio/ on "
        "the S3 port. New buckets then accept public policies.",
    )
    minio_takeover: bool = _setting(
        (BUCKETS, (SERVER,)),
        form.flag,
        False,
        _BOOLEAN,
        "If the volume has the data of a MinIO server with one drive, serve and copy its buckets and users. MinIO's "
        "files are not changed. See docs/takeover.md.",
    )
    block_public_access: bool = _setting(
        (BUCKETS, _S3),
        form.flag,
        True,
        _BOOLEAN,
        "New buckets block public ACLs and public policies. With `minio_compatibility`, the default is false.",
    )
    object_ownership: str = _setting(
        (BUCKETS, _S3),
        form.one_of(*_OWNERSHIPS),
        _OWNERSHIPS[0],
        "|".join(_OWNERSHIPS),
        "Object ownership of new buckets. With ObjectWriter, clients can set ACLs.",
        rare=True,
    )
    regions: tuple[str, ...] = _setting(
        (BUCKETS, _S3),
        form.host_names,
        (),
        "REGION,...",
        "Other regions that CreateBucket accepts as LocationConstraint.",
        rare=True,
    )
    storage_classes: tuple[str, ...] = _setting(
        (BUCKETS, _S3),
        form.storage_classes,
        _STORAGE_CLASSES,
        "CLASS,...",
        "Storage classes that objects may have. Without `devices`, `zapfs server` stores all of them in the same way.",
        rare=True,
    )
    inline_bytes: int = _setting(
        (BUCKETS, _S3),
        form.size(0, limits.INLINE_BYTES_MAX),
        limits.INLINE_BYTES_MAX,
        "bytes",
        "Objects up to this size are stored in the metadata database.",
        rare=True,
    )
    sse_c_over_http: bool = _setting(
        (BUCKETS, _S3),
        form.flag,
        False,
        _BOOLEAN,
        "Accept customer-provided encryption keys (SSE-C) without TLS. Always enabled with --dev.",
        rare=True,
    )

    # --- logs, metrics and notifications
    log_level: str = _setting(
        (LOGS, ROLES),
        form.one_of(*_LEVELS),
        "info",
        "|".join(_LEVELS),
        "Minimum level of logged messages. The info level includes a line for each S3 request.",
    )
    metrics_token: str = _setting(
        (LOGS, ROLES), form.secret, "", "text", "Bearer token with which a scraper can read /metrics.", secret=True
    )
    audit_file: Path | None = _setting(
        (LOGS, _KEYS),
        form.path,
        None,
        "PATH",
        "File for the audit log, with one line of JSON per administrative request.",
    )
    audit_webhook: str = _setting(
        (LOGS, _KEYS),
        form.webhook,
        "",
        "URL [TOKEN_FILE]",
        "URL to which the audit log is posted. TOKEN_FILE holds a bearer token for it.",
        rare=True,
    )
    audit_s3: bool = _setting(
        (LOGS, _S3), form.flag, False, _BOOLEAN, "Also write every S3 request to the audit log.", rare=True
    )
    notification_targets: tuple[str, ...] = _setting(
        (LOGS, _S3),
        form.notification_targets,
        (),
        "ARN URL [TOKEN_FILE],...",
        "Webhooks and message brokers that bucket notifications can refer to by ARN. TOKEN_FILE contains a bearer "
        "token or a password. See docs/events.md.",
    )
    notification_target_accounts: tuple[str, ...] = _setting(
        (LOGS, _S3),
        form.account_restrictions,
        (),
        "ARN ACCOUNT...,...",
        "Restricts notification targets to the buckets of these accounts. See docs/rule-permissions.md.",
        rare=True,
    )
    notification_retention_days: int = _setting(
        (LOGS, _S3),
        form.whole_number(1, 365),
        4,
        "days",
        "Time after which an event is dropped if its target has not accepted it.",
        rare=True,
        old="notification_days",
    )
    access_log_interval_s: int = _setting(
        (LOGS, _S3),
        form.whole_number(1, 86_400),
        300,
        "seconds",
        "Interval at which each worker writes an object to the access log of a bucket.",
        rare=True,
        old="access_log_roll_s",
    )
    request_traces: bool = _setting(
        (LOGS, _S3),
        form.flag,
        True,
        _BOOLEAN,
        "Keep the details of recent requests for `zapfs admin request ID`.",
        rare=True,
    )

    # --- resources and shutdown
    disk_reserve_bytes: int = _setting(
        (RESOURCES, (SERVER, FILE_HOST)),
        form.size(0, limits.TIB),
        limits.DISK_RESERVE_BYTES,
        "bytes",
        "Uploads are rejected when free disk space falls below this size. The reserve is necessary because deleting "
        "objects also needs space.",
    )
    buffer_pool_bytes: int = _setting(
        (RESOURCES, _S3),
        form.size(32 * limits.MIB, limits.TIB),
        memory_budgets.worker_buffers(processors.usable_memory()),
        "bytes",
        "Memory that one worker uses to buffer uploads and downloads.",
        old="buffer_budget_bytes",
        shown_default="1/16 of the memory, from 32MiB to 256MiB",
    )
    shutdown_timeout_s: int = _setting(
        (RESOURCES, ROLES),
        form.whole_number(0, 3_600),
        30,
        "seconds",
        "Time allowed for running requests to finish at shutdown.",
        old="shutdown_seconds",
    )
    backlog: int = _setting(
        (RESOURCES, ROLES),
        form.whole_number(16, 65_535),
        1_024,
        "connections",
        "Maximum number of pending connections per listen address.",
        rare=True,
    )
    worker_class: str = _setting(
        (RESOURCES, ROLES),
        form.one_of("lean", "gevent"),
        "lean",
        "lean|gevent",
        "HTTP implementation of the workers. gevent selects gunicorn's own worker, which is slower and returns the "
        "same responses.",
        rare=True,
    )

    # --- background tasks
    heal_bytes_per_s: int = _setting(
        (TASKS, (SERVER, FILE_HOST)),
        form.rate_limit,
        0,
        "bytes per second",
        "Maximum rate of each of repair, rebalancing and scrub on a host; 0 = no limit. All yield to clients.",
    )
    scrub_days: int = _setting(
        (TASKS, (SERVER, FILE_HOST)),
        form.whole_number(1, 3_650),
        30,
        "days",
        "Time for one scrub pass, which reads and verifies all stored data.",
    )
    scrub_window: str = _setting(
        (TASKS, (SERVER, FILE_HOST)),
        form.daily_window,
        "22:00-06:00",
        "HH:MM-HH:MM",
        "Local time of day during which scheduled scrubs run. `00:00-24:00` is the whole day.",
    )
    gc_interval_s: int = _setting(
        (TASKS, _S3),
        form.whole_number(1, 86_400),
        10,
        "seconds",
        "Interval between garbage collections of unreferenced chunks.",
        rare=True,
    )
    gc_grace_s: int = _setting(
        (TASKS, _S3),
        form.whole_number(0, 604_800),
        limits.BLOB_GRACE_SECONDS,
        "seconds",
        "Time for which an unreferenced chunk is kept, because running requests may still read it.",
        rare=True,
    )
    gc_quarantine_days: int = _setting(
        (TASKS, _S3),
        form.whole_number(0, 3_650),
        limits.QUARANTINE_DAYS,
        "days",
        "Time for which an orphaned blob (one that is not in the database) is kept, in case the database is the wrong "
        "one.",
        rare=True,
    )
    lifecycle_interval_s: int = _setting(
        (TASKS, _S3),
        form.whole_number(1, 86_400),
        60,
        "seconds",
        "Interval between checks for lifecycle rules and inventories that are due.",
        rare=True,
    )
    lifecycle_transition_bytes_min: int = _setting(
        (TASKS, _S3),
        form.size(0, limits.TIB),
        limits.TRANSITION_BYTES_MIN,
        "bytes",
        "Minimum object size for lifecycle transitions, unless the rule has a size filter.",
        rare=True,
        old="transition_bytes_min",
    )
    lifecycle_day_s: int = _setting(
        (TASKS, _S3),
        form.whole_number(0, 86_400),
        0,
        "seconds",
        "Length of a day in lifecycle rules, for tests only. 0 means real days, which end at midnight UTC.",
        rare=True,
    )

    # --- a directory, whose users get temporary credentials

    # --- signing in to the web console, see docs/external-identity.md

    @property
    def root_keys(self) -> tuple[str, str] | None:
        """Access key and secret key of the root account; None where the settings name none."""
        if self.root_access_key:
            return self.root_access_key, self.root_secret_key
        return (DEV_ACCESS_KEY, DEV_SECRET_KEY) if self.dev else None

    def plain(self) -> dict[str, Any]:
        """The settings as JSON values; `from_plain` gives them back."""
        return {f.name: plain_value(getattr(self, f.name)) for f in fields(self)}

    @staticmethod
    def from_plain(values: Mapping[str, Any]) -> "Settings":
        """The inverse of `plain`. Raises KeyError or ValueError on anything else."""
        given = {name: value for name, value in values.items() if value != ""}
        return Settings(**{name: SETTINGS[name].metadata["parse"](value) for name, value in given.items()})


SETTINGS: Final[Mapping[str, Field[Any]]] = {f.name: f for f in fields(Settings)}
_SECRETS: Final = [name for name, setting in SETTINGS.items() if setting.metadata["secret"]]
_IN_FILES: Final = [name for name in _SECRETS if name + FILE_SUFFIX not in SETTINGS]
_NAMES: Final = (*SETTINGS, *(name + FILE_SUFFIX for name in _IN_FILES))
OLD_NAMES: Final[Mapping[str, str]] = {
    old + suffix: name + suffix
    for name, setting in SETTINGS.items()
    if (old := setting.metadata["old"])
    for suffix in ("", *([FILE_SUFFIX] if name in _IN_FILES else []))
}
"""Old name -> today's, of settings that were renamed."""
ACCEPTED_NAMES: Final = (*_NAMES, *OLD_NAMES)
"""Names that a settings file or the environment may give: those of the settings, old names, and for a secret NAME_file,
which names the file that holds it."""


def flag_of(name: str) -> str:
    """The command-line flag of a setting."""
    return "--" + name.replace("_", "-")


def variable_of(name: str) -> str:
    """The environment variable of a setting."""
    return ENVIRONMENT_PREFIX + name.upper()


def plain_value(value: object) -> object:
    """A setting's value as JSON has it."""
    if value is None:
        return ""
    if isinstance(value, bytes):
        return base64.b64encode(value).decode() if value else ""
    if isinstance(value, Bind | Path):
        return str(value)
    return [plain_value(item) for item in value] if isinstance(value, tuple) else value


def resolve_settings(
    flags: Mapping[str, str],
    environ: Mapping[str, str],
    config: Path | None = None,
    parsed: Mapping[str, Any] | None = None,
) -> Settings:
    """The settings from all sources. `flags`: given flags by setting name. `config`: the TOML file, else ZAPFS_CONFIG
    names it. `parsed`: values that only flags override. Raises SettingsError with every mistake of every source."""
    mistakes: list[str] = []
    secrets = [name for name in ACCEPTED_NAMES if OLD_NAMES.get(name, name) in _SECRETS]
    credentials = read_systemd_credentials(environ, [*secrets, "root_access_key"], mistakes)  # beside its secret
    file = _file_layer(config, environ, mistakes)
    environment = _environment_layer(environ, mistakes)
    given: SettingsLayer = {name: (flag_of(name), value) for name, value in flags.items()}
    layers = [
        _with_new_names(credentials, mistakes),
        read_secret_files(_with_new_names(file, mistakes), _IN_FILES, mistakes),
        read_secret_files(_with_new_names(environment, mistakes), _IN_FILES, mistakes),
        _with_new_names(given, mistakes),
    ]
    values: dict[str, Any] = {"data_dir": Path("data").absolute(), "raft_dir": Path("data/raft").absolute()}
    for layer in layers:
        for name, (source, raw) in layer.items():
            try:
                values[name] = SETTINGS[name].metadata["parse"](raw)
            except ValueError as error:
                mistakes.append(f"{source}: {error}")
    values |= {name: value for name, value in (parsed or {}).items() if name not in layers[-1]}
    settings = Settings(**{"block_public_access": not values.get("minio_compatibility"), **values})
    # A setting that was rejected has its default here, so a contradiction that names it would be a false report.
    named = {name.removesuffix(FILE_SUFFIX) for layer in (file, environment, *layers) for name in layer}
    rejected = {OLD_NAMES.get(name, name) for name in named} - values.keys()
    mistakes += [text for text in _contradictions(settings) if rejected.isdisjoint(re.findall(r"\w+", text))]
    if mistakes:
        raise SettingsError(mistakes)
    return settings


def _with_new_names(layer: SettingsLayer, mistakes: list[str]) -> SettingsLayer:
    """The layer with today's name in place of each old one. Old and new together in one layer is a mistake."""
    found = {name: value for name, value in layer.items() if name not in OLD_NAMES}
    for old in sorted(layer.keys() & OLD_NAMES.keys()):
        new = OLD_NAMES[old]
        if new in layer:
            mistakes.append(
                f"{layer[old][0]}: this is the old name of {layer[new][0]}, which is also set; remove the old name"
            )
        else:
            found[new] = layer[old]
    return found


def _unknown(source: str, name: str, known: list[str]) -> str:
    import difflib  # here, because every process would keep it in memory

    near = difflib.get_close_matches(name, known, n=1)
    return f"{source}: no such setting" + (f" (did you mean {near[0]}?)" if near else "")


def _file_layer(config: Path | None, environ: Mapping[str, str], mistakes: list[str]) -> SettingsLayer:
    path = config or (Path(environ[CONFIG_VARIABLE]) if environ.get(CONFIG_VARIABLE) else None)
    if path is None:
        return {}
    try:
        content = parse_toml(path.read_bytes())
    except OSError as error:
        mistakes.append(f"{path}: {error.strerror}")
        return {}
    except ValueError as error:
        mistakes.append(f"{path}: {error}")
        return {}
    mistakes += [_unknown(f"{path}: {name}", name, list(_NAMES)) for name in content if name not in ACCEPTED_NAMES]
    return {name: (f"{path}: {name}", value) for name, value in content.items() if name in ACCEPTED_NAMES}


def _environment_layer(environ: Mapping[str, str], mistakes: list[str]) -> SettingsLayer:
    layer: SettingsLayer = {}
    if environ.get("LOG_LEVEL"):
        layer["log_level"] = ("LOG_LEVEL", environ["LOG_LEVEL"].lower())
    known = {variable_of(name): name for name in ACCEPTED_NAMES}
    for variable in sorted(environ):
        if not variable.startswith(ENVIRONMENT_PREFIX) or variable in (CONFIG_VARIABLE, *CLIENT_VARIABLES):
            continue
        if variable in known:
            layer[known[variable]] = (variable, environ[variable])
        else:
            mistakes.append(_unknown(variable, variable, [variable_of(name) for name in _NAMES]))
    return layer


def _contradictions(settings: Settings) -> list[str]:
    """Mistakes in how settings go together."""
    mistakes = []
    if settings.dev:
        mistakes += [
            f"dev: the development credentials are public, so {name} must be a loopback address, not {bind.host}"
            for name, bind in (("s3_bind", settings.s3_bind), ("admin_bind", settings.admin_bind))
            if not bind.loopback
        ]
    if settings.s3_bind == settings.admin_bind and settings.s3_bind.port:
        mistakes.append(f"s3_bind and admin_bind: both are {settings.s3_bind}; choose another port for one of them")
    if settings.metadata_verify_members and settings.metadata_url and not settings.cluster_secret:
        mistakes.append("metadata_verify_members: requires cluster_secret")
    if settings.iam_master_key and settings.iam_master_key_file:
        mistakes.append("iam_master_key and iam_master_key_file: set only one of them")
    if settings.backup_bucket and not (settings.backup_access_key and settings.backup_secret_key):
        mistakes.append("backup_bucket: requires backup_access_key and backup_secret_key")
    for name in ("server_backup_to", "database_backup_to"):
        if getattr(settings, name).startswith("http") and not (
            settings.backup_access_key and settings.backup_secret_key
        ):
            mistakes.append(f"{name}: a URL requires backup_access_key and backup_secret_key")
    if bool(settings.root_access_key) != bool(settings.root_secret_key):
        mistakes.append("root_access_key and root_secret_key: set both or neither")
    if not (settings.dev or settings.minio_compatibility) and settings.root_access_key == DEV_ACCESS_KEY:
        mistakes.append("root_access_key: the development credentials are public and require --dev")
    if settings.tls_keys and len(settings.tls_keys) != len(settings.tls_certificates):
        mistakes.append(
            f"tls_keys: lists {len(settings.tls_keys)} files, but tls_certificates lists "
            f"{len(settings.tls_certificates)}; specify one key for each certificate, in the same order"
        )
    return mistakes + ldap_mistakes(settings, dev=settings.dev) + oidc_mistakes(settings, dev=settings.dev)
