"""The settings of a member of the replicated database; a part of `Settings`."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from app.config import values as form
from app.config.backup_settings import BackupSettings
from app.config.declaration import DATABASE_MEMBER, MEMBERS, setting
from app.config.values import Bind
from app.core import memory_budgets
from app.core.limits import GIB, MIB
from app.runtime import processors

_OF_MEMBER: Final = (MEMBERS, (DATABASE_MEMBER,))


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberSettings(BackupSettings):
    """See docs/reference/database.md."""

    database_members: tuple[str, ...] = setting(
        _OF_MEMBER,
        form.database_members,
        (),
        "HOST:PORT,...",
        "All members of the database, the same on each. The port defaults to 3306, and each member also uses the next "
        "four ports. `advertise` names this member.",
    )
    database_bind: str = setting(
        _OF_MEMBER, form.listen_host, "", "HOST", "Address to listen on.", shown_default="the host of `advertise`"
    )
    database_probe_bind: Bind | None = setting(
        _OF_MEMBER,
        form.bind,
        None,
        "HOST:PORT",
        "Address at which the member serves /health and /ready over HTTP. It is ready while it is synced.",
    )
    database_password: str = setting(
        _OF_MEMBER, form.secret, "", "text", "Password of the gateways' database user, `zapfs`. Required.", secret=True
    )
    database_password_secondary: str = setting(
        _OF_MEMBER,
        form.secret,
        "",
        "text",
        "A second password that `zapfs` may use. `zapfs node rotate` sets it during a rotation.",
        secret=True,
        rare=True,
    )
    database_migration_password: str = setting(
        _OF_MEMBER,
        form.secret,
        "",
        "text",
        "Password of the user `zapfs_migrate`, for schema migrations. If unset, `zapfs` may run them.",
        secret=True,
    )
    database_memory: int = setting(
        _OF_MEMBER,
        form.size(32 * MIB, 4096 * GIB),
        memory_budgets.database_buffer_pool(processors.usable_memory()),
        "bytes",
        "Size of MariaDB's buffer pool.",
        shown_default="a quarter of the memory",
    )
    database_dir: Path | None = setting(
        _OF_MEMBER, form.path, None, "PATH", "MariaDB's data directory.", shown_default="`mysql` in the data directory"
    )
    database_options: Path | None = setting(
        _OF_MEMBER,
        form.path,
        None,
        "PATH",
        "An additional MariaDB options file. It cannot override addresses, replication or durability. Its "
        "`wsrep_provider_options` are merged with those of ZapFS.",
    )
