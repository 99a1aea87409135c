"""The settings of server backups, checkpoints, database backups and control state backups; a part of `Settings`."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from app.config import values as form
from app.config.declaration import ADMIN_ROLES, BACKUPS, GATEWAY, MANAGER, SERVER, setting
from app.core import limits

_OF_SERVER: Final = (BACKUPS, (SERVER,))
_OF_BOTH: Final = (BACKUPS, (SERVER, GATEWAY))
_OF_GATEWAY: Final = (BACKUPS, (GATEWAY,))
_CREDENTIALS: Final = (BACKUPS, (SERVER, MANAGER, GATEWAY))


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSettings:
    """See docs/reference/backup.md."""

    # --- backups of a whole server or cluster
    server_backup_to: str = setting(
        _OF_BOTH,
        form.backup_destination,
        "",
        "DESTINATION",
        "Destination of the scheduled backups of a server or cluster, including object data: a directory, "
        "remote:NAME/BUCKET[/PREFIX], or the URL of a bucket. See docs/reference/backup.md.",
    )
    server_backup_metadata_only: bool = setting(
        _OF_BOTH,
        form.flag,
        False,
        "true|false",
        "Copy no object data to server_backup_to. The devices keep the data that the newest backup needs.",
        rare=True,
    )
    server_backup_interval_s: int = setting(
        _OF_BOTH, form.whole_number(1, 2_678_400), 86_400, "seconds", "Interval between backups.", rare=True
    )
    server_backup_keep: int = setting(
        _OF_BOTH, form.whole_number(1, 400), 3, "backups", "Number of most recent backups to keep.", rare=True
    )
    server_backup_keep_days: int = setting(
        _OF_BOTH,
        form.whole_number(0, 400),
        7,
        "days",
        "Number of days for which the last backup of each day is kept.",
        rare=True,
    )
    server_backup_keep_weeks: int = setting(
        _OF_BOTH,
        form.whole_number(0, 400),
        4,
        "weeks",
        "Number of weeks for which the last backup of each week is kept.",
        rare=True,
    )
    server_backup_min_age_s: int = setting(
        _OF_BOTH,
        form.whole_number(0, 34_560_000),
        86_400,
        "seconds",
        "Minimum age of a backup before it is pruned automatically.",
        rare=True,
    )
    server_backup_bytes_per_s: int = setting(
        _OF_BOTH,
        form.size(0, limits.TIB),
        0,
        "bytes per second",
        "Maximum rate at which a backup reads object data. 0 means no limit.",
        rare=True,
    )

    # --- metadata checkpoints
    checkpoint_interval_s: int = setting(
        _OF_SERVER,
        form.whole_number(0, 2_678_400),
        3_600,
        "seconds",
        "Interval between metadata checkpoints. 0 disables the schedule.",
        rare=True,
    )
    checkpoint_space_percent: int = setting(
        _OF_SERVER,
        form.whole_number(1, 50),
        5,
        "percent",
        "Maximum share of each disk for metadata checkpoints. Above it, older checkpoints are deleted.",
        rare=True,
    )

    # --- backups of the MySQL or MariaDB database of a cluster
    database_backup_to: str = setting(
        _OF_GATEWAY,
        form.backup_destination,
        "",
        "DESTINATION",
        "Destination of scheduled backups of the database in metadata_url: the URL of a bucket, "
        "remote:NAME/BUCKET[/PREFIX], or a directory that all gateways mount. See docs/reference/partial-backups.md.",
    )
    database_backup_interval_s: int = setting(
        _OF_GATEWAY, form.whole_number(1, 2_678_400), 21_600, "seconds", "Interval between database backups.", rare=True
    )
    database_backup_keep: int = setting(
        _OF_GATEWAY,
        form.whole_number(1, 400),
        4,
        "backups",
        "Number of most recent database backups to keep.",
        rare=True,
    )
    database_backup_keep_days: int = setting(
        _OF_GATEWAY,
        form.whole_number(0, 400),
        7,
        "days",
        "Number of days for which the last database backup of each day is kept.",
        rare=True,
    )

    # --- backups of the control state (accounts, policies, layout)
    backup_dir: Path | None = setting(
        (BACKUPS, ADMIN_ROLES), form.path, None, "PATH", "Directory for scheduled control state backups."
    )
    backup_bucket: str = setting(
        (BACKUPS, ADMIN_ROLES),
        form.bucket_url,
        "",
        "http(s)://HOST[:PORT]/BUCKET[/PREFIX]",
        "Bucket on another S3 server for scheduled control state backups.",
    )
    backup_access_key: str = setting(
        _CREDENTIALS,
        form.access_key,
        "",
        "text",
        "Access key for backup_bucket and for a server or database backup destination that is a URL.",
    )
    backup_secret_key: str = setting(
        _CREDENTIALS, form.secret, "", "text", "Secret key for backup_access_key.", secret=True
    )
    backup_region: str = setting(
        _CREDENTIALS,
        form.region,
        "",
        "text",
        "Region for which requests with backup_access_key are signed, such as auto. The default is the setting region.",
        rare=True,
    )
    backup_interval_s: int = setting(
        (BACKUPS, ADMIN_ROLES),
        form.whole_number(1, 2_678_400),
        3_600,
        "seconds",
        "Interval between control state backups.",
        rare=True,
    )
    backup_keep: int = setting(
        (BACKUPS, ADMIN_ROLES),
        form.whole_number(1, 400),
        48,
        "backups",
        "Number of most recent control state backups to keep.",
        rare=True,
    )
    backup_keep_days: int = setting(
        (BACKUPS, ADMIN_ROLES),
        form.whole_number(0, 400),
        30,
        "days",
        "Number of days for which the last control state backup of each day is kept.",
        rare=True,
    )
    restore_from: Path | None = setting(
        (BACKUPS, (SERVER,)),
        form.path,
        None,
        "PATH",
        "Control state backup to restore when the server starts without a control state.",
        rare=True,
    )
