"""Upgrades MariaDB's system tables after a member was upgraded, or has copied the database from an older one."""

import os
import subprocess
from typing import Final

import pymysql
from pymysql.constants import ER

from app.adapters.galera import programs
from app.adapters.galera.configuration import LocalAccess
from app.adapters.galera.server import AdministratorSession
from app.core.errors import Unavailable
from app.core.mariadb_versions import plain_version, series

_UPGRADE: Final = "mariadb-upgrade"
_VIEW: Final = "zapfs_member.system_tables"
"""From the first upgrade on: the version for which the system tables are complete. Only a full copy passes it on."""
_FRM_VERSION: Final = slice(51, 55)  # in a table's definition file: 101119 for 10.11.19
_SECONDS_MAX: Final = 300


def upgrade_system_tables(local: LocalAccess) -> bool:
    """Returns whether that was necessary. The server must be running. Raises Unavailable, and may be repeated."""
    session = AdministratorSession(local)
    try:
        running = plain_version(session.query("SELECT 'version', @@version")[0][1])
        present = _recorded_version(session) or _creating_version(local)
        if series(present) >= series(running):
            return False
        _record(session, present)  # an interrupted upgrade may already have rewritten the table
        _run_upgrade(local)
        _record(session, running)
    except (pymysql.MySQLError, OSError) as error:
        raise Unavailable(str(error)) from error
    finally:
        session.close()
    return True


def _recorded_version(session: AdministratorSession) -> str:
    try:
        return session.query(f"SELECT 'version', version FROM {_VIEW}")[0][1]  # noqa: S608 -- a constant
    except pymysql.MySQLError as error:
        if error.args[0] != ER.NO_SUCH_TABLE:
            raise
        return ""


def _record(session: AdministratorSession, version: str) -> None:
    session.query(
        f"CREATE OR REPLACE SQL SECURITY INVOKER VIEW {_VIEW} AS SELECT '{plain_version(version)}' AS version"
    )


def _creating_version(local: LocalAccess) -> str:
    """Of the server that has created the system tables. Unlike MariaDB's own record, it survives a state transfer."""
    number = int.from_bytes((local.data / "mysql/global_priv.frm").read_bytes()[_FRM_VERSION], "little")
    return f"{number // 10_000}.{number // 100 % 100}.{number % 100}"


def _run_upgrade(local: LocalAccess) -> None:
    """--skip-write-binlog also turns replication off, because the other members may have another version."""
    program = programs.find_program(_UPGRADE)
    if not program:
        raise Unavailable(f"{_UPGRADE} is not installed")
    options = ("--force", "--silent", "--skip-write-binlog", "--upgrade-system-tables")
    try:
        done = subprocess.run(  # noqa: S603 -- found on this machine, with our own arguments
            [program, f"--defaults-file={local.root / 'client.cnf'}", *options],
            env=os.environ | {"PATH": programs.search_path()},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_SECONDS_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise Unavailable(f"{_UPGRADE} did not finish within {_SECONDS_MAX} s") from error
    if done.returncode != 0:
        raise Unavailable(f"{_UPGRADE} failed: {programs.first_error(done.stderr or done.stdout)}")
