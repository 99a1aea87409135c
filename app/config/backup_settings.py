"""The settings of server backups, metadata checkpoints and control state backups; a part of `Settings`."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from app.config import values as form
from app.config.declaration import BACKUPS, MANAGER, SERVER, setting
from app.core import limits

_ADMIN: Final = (SERVER, MANAGER)
_OF_SERVER: Final = (BACKUPS, (SERVER,))


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSettings:
    """See docs/backup.md."""

    # --- backups of a whole server
    server_backup_to: str = setting(
        _OF_SERVER,
        form.backup_destination,
        "",
        "DESTINATION",
        "Destination of scheduled backups of the whole server, object data included: a directory, "
        "remote:NAME/BUCKET[/PREFIX], or the URL of a bucket. See docs/backup.md.",
    )
    server_backup_interval_s: int = setting(
        _OF_SERVER, form.whole_number(1, 2_678_400), 86_400, "seconds", "Time between two server backups.", rare=True
    )
    server_backup_keep: int = setting(
        _OF_SERVER, form.whole_number(1, 400), 3, "backups", "Number of newest server backups that are kept.", rare=True
    )
    server_backup_keep_days: int = setting(
        _OF_SERVER, form.whole_number(0, 400), 7, "days", "Days of which the last server backup is kept.", rare=True
    )
    server_backup_keep_weeks: int = setting(
        _OF_SERVER, form.whole_number(0, 400), 4, "weeks", "Weeks of which the last server backup is kept.", rare=True
    )
    server_backup_bytes_per_s: int = setting(
        _OF_SERVER,
        form.whole_number(0, limits.TIB),
        0,
        "bytes per second",
        "Rate at which a server backup reads object data; 0 for no limit.",
        rare=True,
    )

    # --- metadata checkpoints
    checkpoint_interval_s: int = setting(
        _OF_SERVER,
        form.whole_number(0, 2_678_400),
        3_600,
        "seconds",
        "Time between two metadata checkpoints; 0 turns the schedule off.",
        rare=True,
    )
    checkpoint_space_percent: int = setting(
        _OF_SERVER,
        form.whole_number(1, 50),
        5,
        "percent",
        "Share of each disk above which older metadata checkpoints are deleted.",
        rare=True,
    )

    # --- backups of the control state (accounts, policies, layout)
    backup_dir: Path | None = setting(
        (BACKUPS, _ADMIN), form.path, None, "PATH", "Directory in which scheduled control state backups are kept."
    )
    backup_bucket: str = setting(
        (BACKUPS, _ADMIN),
        form.bucket_url,
        "",
        "http(s)://HOST[:PORT]/BUCKET[/PREFIX]",
        "Bucket of another S3 server in which scheduled control state backups are kept.",
    )
    backup_access_key: str = setting(
        (BACKUPS, _ADMIN),
        form.access_key,
        "",
        "text",
        "Access key for backup_bucket and for a server backup destination that is a URL.",
    )
    backup_secret_key: str = setting(
        (BACKUPS, _ADMIN), form.secret, "", "text", "Secret key that belongs to backup_access_key.", secret=True
    )
    backup_interval_s: int = setting(
        (BACKUPS, _ADMIN),
        form.whole_number(1, 2_678_400),
        3_600,
        "seconds",
        "Time between two control state backups.",
        rare=True,
    )
    backup_keep: int = setting(
        (BACKUPS, _ADMIN),
        form.whole_number(1, 400),
        48,
        "backups",
        "Number of newest control state backups that are kept.",
        rare=True,
    )
    backup_keep_days: int = setting(
        (BACKUPS, _ADMIN),
        form.whole_number(0, 400),
        30,
        "days",
        "Days for which the newest control state backup of each day is kept.",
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
