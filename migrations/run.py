"""Applies the numbered SQL files to SQLite, MySQL or MariaDB. Forward only.

A file holds one section per dialect (`-- dialect: sqlite`). The checksum covers one section alone, so a dialect can
be added to old files without affecting databases of another. A file that was applied anywhere must not be edited.
"""

import fcntl
import hashlib
import os
import re
import sqlite3
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol

DIRECTORY: Final = Path(__file__).parent
PAGE_BYTES: Final = 4096  # faster than 8 and 16 KiB: docs/internals/metadata.md
REBUILD_BYTES_MAX: Final = 64 * 1024 * 1024  # rebuilt at start to enable auto_vacuum: takes under a second
BUSY_MS: Final = 60_000  # waits for another process's migration, for a backup, or for a table
BACKUP_LEASE: Final = "database-backup"
_TABLE_WAIT_S: Final = 1  # all other statements on a table queue behind a waiting ALTER TABLE
_RETRY_S: Final = 2.0
_LOCK_WAIT_TIMEOUT: Final = 1205

_FILE: Final = re.compile(r"(\d{4})_([a-z0-9_]+)\.sql")
_SECTION: Final = re.compile(r"^-- dialect: (\w+)\s*$", re.MULTILINE)


class MigrationError(Exception):
    """The database and this program do not fit together. The failed step changed nothing."""


class MigrationPending(MigrationError):
    """They will fit once another process has migrated the database."""


@dataclass(frozen=True, slots=True)
class SchemaMigration:
    """One file's section for one dialect."""

    number: int
    name: str
    sql: str

    @property
    def checksum(self) -> str:
        """SHA-256 of the dialect's section, hex."""
        return hashlib.sha256(self.sql.encode()).hexdigest()


def load_migrations(dialect: str, directory: Path = DIRECTORY) -> list[SchemaMigration]:
    """Every migration in order. Raises MigrationError for a gap, a bad name, or a file without the dialect.

    The last ones are left out if they have only comments for this dialect: their numbers would prevent a rollback.
    """
    found = []
    for path in sorted(directory.glob("*.sql")):
        match = _FILE.fullmatch(path.name)
        if match is None:
            raise MigrationError(f"{path.name}: the file name of a schema migration must be NNNN_name.sql")
        found.append(SchemaMigration(int(match[1]), match[2], _section(path, dialect)))
    if [migration.number for migration in found] != list(range(1, len(found) + 1)):
        raise MigrationError(
            f"schema migrations must be numbered 1, 2, 3, ...: {[migration.number for migration in found]}"
        )
    while found and all(line.startswith("--") for line in found[-1].sql.splitlines()):
        found.pop()
    return found


def migrate_sqlite(path: str | os.PathLike[str], directory: Path = DIRECTORY) -> int:
    """Create or update the SQLite database at `path`; returns the number of the last migration. Durable on return.

    Processes that call it at once take turns. Raises MigrationError when a newer release wrote the database or an
    applied migration was edited, sqlite3.Error when the database cannot be opened.
    """
    migrations = load_migrations("sqlite", directory)
    with _migration_lock(path):
        connection = sqlite3.connect(path, timeout=BUSY_MS / 1000, isolation_level=None)
        try:
            # First, because a later pragma commits: a server's log must stay until its pages are recorded and copied.
            connection.execute("PRAGMA wal_autocheckpoint=0")
            connection.execute(f"PRAGMA page_size={PAGE_BYTES}")
            # Takes effect only before the first page is written, or by VACUUM.
            connection.execute("PRAGMA auto_vacuum=INCREMENTAL")
            connection.execute("PRAGMA journal_mode=WAL")
            connection.execute("PRAGMA synchronous=FULL")
            connection.execute(
                "CREATE TABLE IF NOT EXISTS schema_migration ("
                "number INTEGER NOT NULL PRIMARY KEY, name TEXT NOT NULL, checksum TEXT NOT NULL)"
            )
            for migration in migrations[_applied(connection, migrations) :]:
                _apply_sqlite(connection, migration)
            _make_shrinkable(connection)
        finally:
            connection.close()
    return len(migrations)


def _section(path: Path, dialect: str) -> str:
    parts = _SECTION.split(path.read_text(encoding="utf-8"))
    sections = dict(zip(parts[1::2], parts[2::2], strict=True))
    if dialect not in sections:
        raise MigrationError(f"{path.name} has no section for the dialect {dialect}")
    return sections[dialect].strip()


def _applied(connection: sqlite3.Connection, migrations: list[SchemaMigration]) -> int:
    """How many of `migrations` the database has, after comparing their numbers and checksums."""
    rows = connection.execute("SELECT number, name, checksum FROM schema_migration ORDER BY number").fetchall()
    if len(rows) > len(migrations):
        raise _later_release(rows[-1][0], len(migrations))
    for (number, name, checksum), migration in zip(rows, migrations, strict=False):
        if (number, checksum) != (migration.number, migration.checksum):
            raise MigrationError(
                f"checksum mismatch in schema migration {number} ({name}): this database was migrated with a "
                "different version of that file. Use the release that migrated it"
            )
    return len(rows)


def _later_release(applied: int, known: int) -> MigrationError:
    return MigrationError(
        f"the database was migrated by a later release of ZapFS (schema migration {applied}; this release supports up "
        f"to {known}). Start that release, or restore the backup from before the upgrade"
    )


def _apply_sqlite(connection: sqlite3.Connection, migration: SchemaMigration) -> None:
    connection.execute("BEGIN IMMEDIATE")
    try:
        for statement in _split_sqlite(migration.sql):
            connection.execute(statement)
        connection.execute(
            "INSERT INTO schema_migration (number, name, checksum) VALUES (?, ?, ?)",
            (migration.number, migration.name, migration.checksum),
        )
        connection.execute("COMMIT")
    except sqlite3.Error:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise


def _make_shrinkable(connection: sqlite3.Connection) -> None:
    """Enable auto_vacuum in a small database that was created without it, by rewriting the file.

    Without it the file never gives pages back, and works otherwise. An obstacle therefore leaves the rewrite to the
    next start.
    """
    mode, pages, free, page_bytes = (
        connection.execute(f"PRAGMA {name}").fetchone()[0]
        for name in ("auto_vacuum", "page_count", "freelist_count", "page_size")
    )
    if mode or (pages - free) * page_bytes > REBUILD_BYTES_MAX:
        return
    with suppress(sqlite3.OperationalError):  # a full disk, or another reader
        connection.execute("PRAGMA auto_vacuum=INCREMENTAL")
        connection.execute("VACUUM")


def _split_sqlite(sql: str) -> Iterator[str]:
    """The statements of a script. `executescript` would commit the transaction around them."""
    statement = ""
    for line in sql.splitlines(keepends=True):
        statement += line
        if sqlite3.complete_statement(statement):
            yield statement
            statement = ""
    if any(line.strip() and not line.startswith("--") for line in statement.splitlines()):
        raise MigrationError(f"unterminated SQL statement: {statement.strip()[:60]!r}")


@contextmanager
def _migration_lock(path: str | os.PathLike[str]) -> Iterator[None]:
    """One process at a time: switching to WAL needs the file alone and fails at once otherwise."""
    lock = os.open(f"{os.fspath(path)}.migrate", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
    finally:
        os.close(lock)


# MySQL and MariaDB. DDL commits implicitly there, so each migration is marked as begun and as finished, and a begun
# one is repeated.

LOCK_WAIT_S: Final = 600  # waits for another process's migration
REBUILD_ROWS_MAX: Final = 2_000  # of `content`, at most 64 KiB each; Galera blocks all writes during the rebuild
_EXISTS_ALREADY: Final = frozenset({1050, 1060, 1061})  # a table, column or index of this name exists
_FIRST_SHARDED: Final = 9
_LAST_NUMBER: Final = re.compile(r"ZapFS schema (\d+)")
_HISTORY: Final = (
    "CREATE TABLE IF NOT EXISTS schema_migration (number INT NOT NULL PRIMARY KEY, name VARCHAR(255) NOT NULL, "
    "checksum CHAR(64) NOT NULL, finished TINYINT NOT NULL) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin"
)


class Cursor(Protocol):
    """The part of a driver's cursor used here; its connection is in autocommit mode."""

    def execute(self, query: str, args: Any = None) -> int: ...

    def fetchall(self) -> Any: ...


def mysql_tables(up_to: int | None = None) -> list[str]:
    """The tables of a database with all migrations, or with those up to this number."""
    script = "\n".join(migration.sql for migration in load_migrations("mysql", DIRECTORY)[:up_to])
    return ["schema_migration", *re.findall(r"^CREATE TABLE (\w+)", script, re.MULTILINE)]


def migrate_mysql(cursor: Cursor, up_to: int | None = None) -> int:
    """Create or update the database; returns the number of the last migration. `up_to`: the last one to apply.

    Processes that call it at once take turns. Raises MigrationError as `migrate_sqlite`, and the driver's own errors.
    """
    migrations = load_migrations("mysql", DIRECTORY)[:up_to]
    cursor.execute("SELECT DATABASE()")
    ((database,),) = cursor.fetchall()
    lock = f"zapfs:{database}"[:64]
    cursor.execute(f"SET SESSION lock_wait_timeout = {LOCK_WAIT_S}")  # Vitess grants locks only after some SET
    cursor.execute("SELECT GET_LOCK(%s, %s)", (lock, LOCK_WAIT_S))
    if cursor.fetchall() != ((1,),):
        raise MigrationPending(
            f"another process has been migrating this database for {LOCK_WAIT_S} s; stop that process and try again"
        )
    try:
        cursor.execute(_HISTORY)
        done, begun = _applied_mysql(cursor, migrations)
        if done and not _recorded_history(cursor):
            _record_history(cursor)
        if 0 < done < len(migrations):
            _wait_for_backup(cursor)
        for migration in migrations[done:]:
            _apply_mysql(cursor, migration, again=migration.number in begun)
        if done < len(migrations):
            _make_content_compact(cursor)
    finally:
        with suppress(Exception):  # a lost connection has released it, and its own error says more
            cursor.execute("DO RELEASE_LOCK(%s)", (lock,))
    return len(migrations)


def wait_until_migratable(cursor: Cursor) -> None:
    """Wait for a running backup if the database needs a migration. Raises as `migrate_mysql`."""
    migrations = load_migrations("mysql", DIRECTORY)
    if is_initialized_mysql(cursor) and 0 < _applied_mysql(cursor, migrations)[0] < len(migrations):
        _wait_for_backup(cursor)


def is_initialized_mysql(cursor: Cursor) -> bool:
    """Whether a migration has ever begun in this database."""
    cursor.execute(
        "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = %s",
        ("schema_migration",),
    )
    return bool(cursor.fetchall())


def require_current(cursor: Cursor) -> None:
    """Raises MigrationError, MigrationPending for an older database, unless every migration is applied."""
    migrations = load_migrations("mysql", DIRECTORY)
    done = _applied_mysql(cursor, migrations)[0] if is_initialized_mysql(cursor) else 0
    if done < len(migrations):
        raise MigrationPending(f"the database is at schema migration {done} of {len(migrations)}: run zapfs migrate")


def mysql_history(cursor: Cursor) -> list[tuple[int, str, str, int]]:
    """Number, name and checksum of each migration that has begun, and whether it has finished. Raises MigrationError.

    A Reshard gives new shards the tables, but not these rows. The table's comment then has the last number.
    """
    if rows := _recorded_history(cursor):
        return rows
    cursor.execute(
        "SELECT table_comment FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = %s",
        ("schema_migration",),
    )
    last = max((int(found[1]) for (text,) in cursor.fetchall() if (found := _LAST_NUMBER.fullmatch(text))), default=0)
    migrations = load_migrations("mysql", DIRECTORY)
    if last > len(migrations):
        raise _later_release(last, len(migrations))
    return [(migration.number, migration.name, migration.checksum, 1) for migration in migrations[:last]]


def _recorded_history(cursor: Cursor) -> list[tuple[int, str, str, int]]:
    cursor.execute("SELECT number, name, checksum, finished FROM schema_migration ORDER BY number")
    return list(cursor.fetchall())


def _record_history(cursor: Cursor) -> None:
    rows = mysql_history(cursor)
    cursor.execute("START TRANSACTION")
    for row in rows:
        cursor.execute("INSERT INTO schema_migration (number, name, checksum, finished) VALUES (%s, %s, %s, %s)", row)
    cursor.execute("COMMIT")


def _applied_mysql(cursor: Cursor, migrations: list[SchemaMigration]) -> tuple[int, set[int]]:
    """How many of `migrations` are finished, after comparing their numbers and checksums, and the numbers of those
    only begun."""
    rows = mysql_history(cursor)
    if len(rows) > len(migrations):
        raise _later_release(rows[-1][0], len(migrations))
    for (number, name, checksum, _), migration in zip(rows, migrations, strict=False):
        if (number, checksum) != (migration.number, migration.checksum):
            raise MigrationError(
                f"checksum mismatch in schema migration {number} ({name}): this database was migrated with a "
                "different version of that file. Use the release that migrated it"
            )
    return sum(row[3] for row in rows), {row[0] for row in rows if not row[3]}


def _apply_mysql(cursor: Cursor, migration: SchemaMigration, *, again: bool) -> None:
    if not again:
        cursor.execute(
            "INSERT INTO schema_migration (number, name, checksum, finished) VALUES (%s, %s, %s, 0)",
            (migration.number, migration.name, migration.checksum),
        )
    cursor.execute(f"SET SESSION lock_wait_timeout = {_TABLE_WAIT_S}")
    for statement in split_mysql(migration.sql):
        try:
            _execute_when_unlocked(cursor, statement)
        except Exception as error:
            if not (again and error.args and error.args[0] in _EXISTS_ALREADY):
                raise
    if migration.number >= _FIRST_SHARDED:
        _execute_when_unlocked(cursor, f"ALTER TABLE schema_migration COMMENT = 'ZapFS schema {migration.number}'")
    cursor.execute(f"SET SESSION lock_wait_timeout = {LOCK_WAIT_S}")
    cursor.execute("UPDATE schema_migration SET finished = 1 WHERE number = %s", (migration.number,))


def _make_content_compact(cursor: Cursor) -> None:
    """Rebuild a small table `content` in the row format COMPACT. A large one is left to the operator.

    A value of 16 KiB is slightly larger than the payload of an overflow page, and so takes two. COMPACT keeps its first
    768 bytes in the row, and the rest fits into one page. Statements and their results are the same in both formats.
    """
    cursor.execute("SELECT 1 FROM content LIMIT 1 OFFSET %s", (REBUILD_ROWS_MAX,))
    if cursor.fetchall():
        return
    cursor.execute(f"SET SESSION lock_wait_timeout = {_TABLE_WAIT_S}")
    _execute_when_unlocked(cursor, "ALTER TABLE content ROW_FORMAT=COMPACT")
    cursor.execute(f"SET SESSION lock_wait_timeout = {LOCK_WAIT_S}")


def _attempts(obstacle: str) -> Iterator[None]:
    """Yield every few seconds, and raise MigrationPending after LOCK_WAIT_S."""
    deadline = time.monotonic() + LOCK_WAIT_S
    yield
    while time.monotonic() < deadline:
        time.sleep(_RETRY_S)
        yield
    raise MigrationPending(
        f"the schema migration waited {LOCK_WAIT_S} s for {obstacle}; run `zapfs migrate` again later"
    )


def _wait_for_backup(cursor: Cursor) -> None:
    """A schema change would wait for a backup on a single server, and abort it on Galera."""
    for _ in _attempts("a database backup"):
        cursor.execute(
            "SELECT 1 FROM lease WHERE name = %s AND expires_ms > %s", (BACKUP_LEASE, time.time_ns() // 1_000_000)
        )
        if not cursor.fetchall():
            return


def _execute_when_unlocked(cursor: Cursor, statement: str) -> None:
    for _ in _attempts("a long transaction"):
        try:
            cursor.execute(statement)
        except Exception as error:
            if error.args[:1] != (_LOCK_WAIT_TIMEOUT,):
                raise
        else:
            return


def split_mysql(sql: str) -> list[str]:
    """The statements of a script: each ends with a semicolon at the end of a line. Comment lines are dropped."""
    text = "\n".join(line for line in sql.splitlines() if not line.startswith("--"))
    parts = [part.strip() for part in text.split(";\n")]
    last = parts.pop().removesuffix(";")
    return [part for part in [*parts, last] if part]
