"""The settings of logs, metrics, notifications, resources and background tasks; a part of `Settings`."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from app.config import values as form
from app.config.bucket_settings import BucketSettings
from app.config.declaration import (
    BOOLEAN,
    FILE_HOST,
    KEY_ROLES,
    LOGS,
    RESOURCES,
    ROLES,
    S3_ROLES,
    SERVER,
    TASKS,
    setting,
)
from app.core import limits
from app.runtime import processors

_LEVELS: Final = ("debug", "info", "warning", "error")

_EXPIRY_SECONDS_MAX = 36_500 * 86_400


@dataclass(frozen=True, slots=True, kw_only=True)
class RuntimeSettings(BucketSettings):
    """What a running node reports, and the resources that it uses."""

    # --- logs, metrics and notifications
    log_level: str = setting(
        (LOGS, ROLES),
        form.one_of(*_LEVELS),
        "info",
        "|".join(_LEVELS),
        "Minimum level of logged messages. The info level includes a line for each S3 request.",
    )
    metrics_token: str = setting(
        (LOGS, ROLES), form.secret, "", "text", "Bearer token with which a scraper can read /metrics.", secret=True
    )
    audit_file: Path | None = setting(
        (LOGS, KEY_ROLES),
        form.path,
        None,
        "PATH",
        "File for the audit log, with one line of JSON per administrative request.",
    )
    audit_webhook: str = setting(
        (LOGS, KEY_ROLES),
        form.webhook,
        "",
        "URL [TOKEN_FILE]",
        "URL to which the audit log is posted. TOKEN_FILE holds a bearer token for it.",
        rare=True,
    )
    audit_s3: bool = setting(
        (LOGS, S3_ROLES), form.flag, False, BOOLEAN, "Also write every S3 request to the audit log.", rare=True
    )
    notification_targets: tuple[str, ...] = setting(
        (LOGS, S3_ROLES),
        form.notification_targets,
        (),
        "ARN URL [TOKEN_FILE],...",
        "Webhooks and message brokers that bucket notifications can refer to by ARN. TOKEN_FILE contains a bearer "
        "token or a password. See docs/reference/events.md.",
    )
    notification_target_accounts: tuple[str, ...] = setting(
        (LOGS, S3_ROLES),
        form.account_restrictions,
        (),
        "ARN ACCOUNT...,...",
        "Restricts notification targets to the buckets of these accounts. See docs/reference/users.md.",
        rare=True,
    )
    notification_retention_days: int = setting(
        (LOGS, S3_ROLES),
        form.whole_number(1, 365),
        4,
        "days",
        "Time after which an event is dropped if its target has not accepted it.",
        rare=True,
        old="notification_days",
    )
    access_log_interval_s: int = setting(
        (LOGS, S3_ROLES),
        form.whole_number(1, 86_400),
        300,
        "seconds",
        "Interval at which each worker writes an object to the access log of a bucket.",
        rare=True,
        old="access_log_roll_s",
    )
    request_traces: bool = setting(
        (LOGS, S3_ROLES),
        form.flag,
        True,
        BOOLEAN,
        "Keep the details of recent requests for `zapfs admin request ID`.",
        rare=True,
    )

    # --- resources and shutdown
    disk_reserve_bytes: int = setting(
        (RESOURCES, (SERVER, FILE_HOST)),
        form.size(0, limits.TIB),
        limits.DISK_RESERVE_BYTES,
        "bytes",
        "Uploads are rejected when free disk space falls below this size. The reserve is necessary because deleting "
        "objects also needs space.",
    )
    buffer_pool_bytes: int = setting(
        (RESOURCES, S3_ROLES),
        form.size(32 * limits.MIB, limits.TIB),
        processors.machine_budget().per_worker(1).buffer_bytes,
        "bytes",
        "Memory that one worker uses to buffer uploads.",
        old="buffer_budget_bytes",
        shown_default="1/16 of the memory, less with over 4 workers; from 32MiB to 256MiB",
    )
    shutdown_timeout_s: int = setting(
        (RESOURCES, ROLES),
        form.whole_number(0, 3_600),
        30,
        "seconds",
        "Time allowed for running requests to finish at shutdown.",
        old="shutdown_seconds",
    )
    backlog: int = setting(
        (RESOURCES, ROLES),
        form.whole_number(16, 65_535),
        1_024,
        "connections",
        "Maximum number of pending connections per listen address.",
        rare=True,
    )
    worker_class: str = setting(
        (RESOURCES, ROLES),
        form.one_of("lean", "gevent"),
        "lean",
        "lean|gevent",
        "HTTP implementation of the workers. gevent selects gunicorn's own worker, which is slower and returns the "
        "same responses.",
        rare=True,
    )

    # --- background tasks
    heal_bytes_per_s: int = setting(
        (TASKS, (SERVER, FILE_HOST)),
        form.rate_limit,
        0,
        "bytes per second",
        "Maximum rate of each of repair, rebalancing and scrub on a host; 0 = no limit. All yield to clients.",
    )
    scrub_days: int = setting(
        (TASKS, (SERVER, FILE_HOST)),
        form.whole_number(1, 3_650),
        30,
        "days",
        "Time for one scrub pass, which reads and verifies all stored data.",
    )
    scrub_window: str = setting(
        (TASKS, (SERVER, FILE_HOST)),
        form.daily_window,
        "22:00-06:00",
        "HH:MM-HH:MM",
        "Local time of day during which scheduled scrubs run. `00:00-24:00` is the whole day.",
    )
    gc_interval_s: int = setting(
        (TASKS, S3_ROLES),
        form.whole_number(1, 86_400),
        10,
        "seconds",
        "Interval between garbage collections of unreferenced chunks.",
        rare=True,
    )
    gc_grace_s: int = setting(
        (TASKS, S3_ROLES),
        form.whole_number(0, 604_800),
        limits.BLOB_GRACE_SECONDS,
        "seconds",
        "Time for which an unreferenced chunk is kept, unless a device is short of space.",
        rare=True,
    )
    gc_quarantine_days: int = setting(
        (TASKS, S3_ROLES),
        form.whole_number(0, 3_650),
        limits.QUARANTINE_DAYS,
        "days",
        "Time for which an orphaned blob (one that is not in the database) is kept, in case the database is the wrong "
        "one.",
        rare=True,
    )
    lifecycle_interval_s: int = setting(
        (TASKS, S3_ROLES),
        form.whole_number(1, 86_400),
        60,
        "seconds",
        "Interval between checks for lifecycle rules and inventories that are due.",
        rare=True,
    )
    upload_expiry_s: int | None = setting(
        (TASKS, S3_ROLES),
        form.whole_number(0, _EXPIRY_SECONDS_MAX),
        None,
        "seconds",
        "Multipart uploads that get no part for this long are aborted. 0 means never. "
        "See docs/reference/garbage-collection.md.",
        shown_default="never, but see `minio_upload_expiry_s`",
    )
    minio_upload_expiry_s: int = setting(
        (TASKS, S3_ROLES),
        form.whole_number(0, _EXPIRY_SECONDS_MAX),
        86_400,
        "seconds",
        "The default of `upload_expiry_s` in a store that release 0.6.0 or later created with `minio_compatibility`.",
        rare=True,
    )
    lifecycle_transition_bytes_min: int = setting(
        (TASKS, S3_ROLES),
        form.size(0, limits.TIB),
        limits.TRANSITION_BYTES_MIN,
        "bytes",
        "Minimum object size for lifecycle transitions, unless the rule has a size filter.",
        rare=True,
        old="transition_bytes_min",
    )
    lifecycle_day_s: int = setting(
        (TASKS, S3_ROLES),
        form.whole_number(0, 86_400),
        0,
        "seconds",
        "Length of a day in lifecycle rules, for tests only. 0 means real days, which end at midnight UTC.",
        rare=True,
    )
