"""Backups of a MySQL or MariaDB database and their restore, through the commands, on a real server."""

import base64
import json
import os
import random
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from time import monotonic

import pytest

from app.adapters.kms.local import Sealer
from app.adapters.metadata import mysql, mysql_sharded_restore
from app.adapters.metadata.database import BUCKET_COLUMNS
from app.adapters.metadata.mysql_dump import NOT_COPIED, existing_tables, query
from app.adapters.metadata.mysql_restore import Restore
from app.adapters.metadata.mysql_sharded_restore import open_restore
from app.backup.procedures.database_backups import DatabaseBackupDeps, DatabaseBackups
from app.backup.rules.database_backups import RECORD_NOTES, UNSCHEDULED_RECORD_NOTE, DatabaseManifest
from app.backup.stores import database_archive
from app.backup.stores.file_process import ProcessFiles
from app.backup.stores.shard_snapshots import open_snapshot
from app.cli.command import main
from app.config.settings import Settings
from app.core.cluster.database import DatabaseMark
from app.core.errors import Conflict, DestinationOutage, Unavailable, WrongDatabase
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.operations.database import gateway_database
from app.services.background.holds import read_holds
from app.services.background.pauses import read_pause
from migrations.run import load_migrations, migrate_mysql, mysql_tables, require_current
from tests.support import sql_server
from tests.support.backup.scheduling import step
from tests.support.metadata_values import BUCKET, bucket, inline
from tests.support.metadata_values import snapshot as bucket_snapshot

pytestmark = pytest.mark.system
ID = "ab" * 16
ODD_TEXT = "quote ' \" backslash \\ nul \0 line \n \u2028 %s \U0001f600 "


def address_of(database: str):
    return mysql.parse_mysql_url(sql_server.shared().url(database))


def connected(database: str):
    return mysql.cursor(address_of(database))


def recreate(database: str) -> None:
    with connected("mysql") as cursor:
        cursor.execute(f"DROP DATABASE IF EXISTS {database}")
        cursor.execute(f"CREATE DATABASE {database}")


def fill(database: str) -> None:
    """A bucket, and rows with every kind of value."""
    chance = random.Random(1)
    with connected(database) as cursor:
        cursor.execute("INSERT INTO note (name, document) VALUES ('database', %s), (%s, '')", (ID, ODD_TEXT))
        cursor.execute(
            f"INSERT INTO bucket ({BUCKET_COLUMNS}) VALUES (x'00ff', 'photos', %s, -1, '', 'off', 0)", (ODD_TEXT,)
        )
        rows = [(chance.randbytes(16), 2**64 - 1, chance.randbytes(2_000)) for _ in range(300)]
        cursor.executemany("INSERT INTO content VALUES (%s, 0, %s, 0, 0, %s, NULL)", rows)


def contents(database: str) -> dict[str, list]:
    with connected(database) as cursor:
        found = {
            table: sorted(query(cursor, f"SELECT * FROM {table}"), key=repr)
            for table in existing_tables(cursor) - NOT_COPIED
        }
    own = ("database-backup/", "backup/hold/", "backup/hold-running/", PAUSE_NOTE, "cluster/accept-database")
    return found | {"note": [row for row in found["note"] if not row[0].startswith(own)]}


class Operator:
    """Runs `zapfs database` with the settings of a gateway."""

    def __init__(self, root: Path, patch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
        self.destination = root / "backups"
        self.patch = patch
        self._capsys = capsys
        self.output = ""
        patch.setenv("ZAPFS_DATA_DIR", str(root / "data"))
        patch.setenv("ZAPFS_DATABASE_BACKUP_TO", str(self.destination))
        patch.setenv("ZAPFS_IAM_MASTER_KEY", base64.b64encode(bytes(range(32))).decode())
        patch.setenv("ZAPFS_DISK_RESERVE_BYTES", "0")

    def __call__(self, *words: str, on: str = "zapfs") -> int:
        self.patch.setenv("ZAPFS_METADATA_URL", sql_server.shared().url(on))
        code = main(["database", *words])
        self.output = "".join(self._capsys.readouterr())
        return code

    def back_up(self, on: str = "zapfs") -> str:
        assert self("backup", "--json", on=on) == 0, self.output
        return json.loads(self.output)["name"]

    def names(self) -> list[str]:
        assert self("backups", "--json") == 0, self.output
        return [row["name"] for row in json.loads(self.output)["backups"]]

    def parts(self) -> list[Path]:
        return sorted((self.destination / "parts").iterdir())


@pytest.fixture
def zapfs(tmp_path, monkeypatch, capsys) -> Iterator[Operator]:
    sql_server.shared().wipe()
    fill("zapfs")
    with connected("zapfs") as cursor:
        cursor.execute("INSERT INTO write_position (slot, changes) VALUES (0, 40), (1, 2)")
    monkeypatch.setattr(database_archive, "DATABASE_BACKUP_PART_BYTES", 200_000)
    monkeypatch.setattr(mysql_sharded_restore, "DATABASE_RESTORE_BATCH_BYTES", 100_000)
    monkeypatch.setattr(mysql_sharded_restore, "POSITION_CHECK_SECONDS", 0)
    recreate("restored")
    yield Operator(tmp_path, monkeypatch, capsys)
    sql_server.shared().wipe()


def gateway_of(database: str, expected: DatabaseMark):
    store = mysql.MysqlStore(sql_server.shared().url(database), 2)
    return closing(store), store.verify_against(lambda: expected, monotonic, 0)


def test_backup_outside_the_schedule_is_recorded_apart_from_the_schedule(zapfs, tmp_path):
    assert zapfs("backup", "--json", "--to", str(tmp_path / "other")) == 0, zapfs.output
    with closing(mysql.MysqlStore(sql_server.shared().url(), 1)) as store:
        ((note, document),) = store.notes_scan(RECORD_NOTES, "", 10)
    assert (note, json.loads(document)["name"]) == (UNSCHEDULED_RECORD_NOTE, json.loads(zapfs.output)["name"])


def test_backup_knows_every_table_of_the_schema(zapfs):
    with connected("zapfs") as cursor:
        assert existing_tables(cursor) == set(mysql_tables())


def test_restore_reproduces_every_row_and_pauses_garbage_collection(zapfs):
    with connected("zapfs") as cursor:
        cursor.execute("INSERT INTO lease (name, holder, expires_ms) VALUES ('gc', 'gateway-1', 1)")
        cursor.execute("INSERT INTO writer_fence VALUES (0, 'old:3306', 1)")
    with connected("restored") as cursor:
        cursor.execute("CREATE TABLE of_another_program (n INT PRIMARY KEY)")
    zapfs.back_up()
    assert len(zapfs.parts()) > 3
    assert zapfs("verify") == 0

    assert zapfs("restore", on="restored") == 0, zapfs.output

    assert contents("restored") == contents("zapfs") | {"of_another_program": []}
    opened, database = gateway_of("restored", DatabaseMark(ID, 50))
    with opened as store, connected("restored") as cursor:
        assert query(cursor, "SELECT 1 FROM lease UNION SELECT 1 FROM writer_fence") == []
        assert database.is_acceptance_requested()
        assert Pause.decode(query(cursor, "SELECT document FROM note WHERE name = %s", (PAUSE_NOTE,))[0][0]).lifecycle
        assert database.accept(Pause("restored", 1, lifecycle=True)).position > 50
        assert read_pause(store)
        assert [(hold.keeps_blobs, hold.opened_ms) for hold in read_holds(store)] == [(True, 0)]


def test_restored_database_has_the_bucket_snapshots(zapfs):
    with closing(mysql.MysqlStore(sql_server.shared().url(), 2)) as store:
        store.bucket_create(bucket())
        store.commit(inline(b"k", b"old"))
        taken = store.snapshot_take(bucket_snapshot("s"))
        store.commit(inline(b"k", b"new"))
    zapfs.back_up()
    assert zapfs("restore", on="restored") == 0, zapfs.output
    with closing(mysql.MysqlStore(sql_server.shared().url("restored"), 2)) as store:
        store.commit(inline(b"k", b"newer"))
        assert store.snapshot_object(taken, b"k")[1].inline == b"old"
        assert store.bucket_usage(BUCKET) == store.bucket_recount(BUCKET) == (1, 5, 0, 3)


def test_snapshot_blocks_no_write_and_contains_none(zapfs):
    with open_snapshot(address_of("zapfs")) as snapshot, connected("zapfs") as writing:
        lines = snapshot.lines(["bucket", "content"])
        first = next(lines)
        writing.execute("DELETE FROM bucket")
        writing.execute("DELETE FROM content")
        assert len([first, *lines]) == 2 + 1 + 300


def test_restore_refuses_a_database_with_buckets(zapfs):
    zapfs.back_up()
    before = contents("zapfs")
    assert zapfs("restore") == 1
    assert "has buckets" in zapfs.output
    assert zapfs("restore", "--if-empty", "--json") == 0
    assert json.loads(zapfs.output) == {"restored": False}
    assert contents("zapfs") == before


def test_interrupted_restore_is_rejected_by_gateways_and_can_be_repeated(zapfs):
    zapfs.back_up()

    def interrupt(*_):
        raise KeyboardInterrupt

    with zapfs.patch.context() as patch:
        patch.setattr(Restore, "finish", interrupt)
        assert zapfs("restore", on="restored") != 0
    for expected in (DatabaseMark(ID, 1), DatabaseMark()):
        opened, database = gateway_of("restored", expected)
        with opened as store:
            for use in (
                lambda store=store: store.bucket_create(bucket()),
                lambda database=database: database.ensure_id("cd"),
                lambda database=database: database.accept(Pause("", 1)),
            ):
                with pytest.raises(WrongDatabase, match="being restored"):
                    use()
    assert zapfs("backup", on="restored") == 1

    assert zapfs("restore", "--if-empty", on="restored") == 0, zapfs.output
    assert contents("restored") == contents("zapfs")


def test_restore_stops_when_a_second_one_takes_over(zapfs):
    sql_server.shared().wipe()
    with open_restore(address_of("zapfs"), b"1") as first, open_restore(address_of("zapfs"), b"2") as second:
        first.claim()
        second.claim()
        with pytest.raises(Conflict, match="another restore"):
            first.finish(Pause("", 1))


def test_backup_of_an_earlier_schema_is_migrated_by_the_restore(zapfs):
    recreate("earlier")
    with connected("earlier") as cursor:
        migrate_mysql(cursor, up_to=5)
    fill("earlier")
    zapfs.back_up(on="earlier")
    with connected("restored") as cursor:
        migrate_mysql(cursor)

    assert zapfs("restore", on="restored") == 0, zapfs.output

    with connected("restored") as cursor:
        require_current(cursor)
    assert contents("restored") == contents("zapfs") | {"write_position": []}


def test_damaged_backup_is_reported_and_changes_no_database(zapfs):
    zapfs.back_up()
    first, second, *_, last = zapfs.parts()
    (path,) = (zapfs.destination / "database").iterdir()
    manifest, intact = DatabaseManifest.decode(path.read_bytes()), first.read_bytes()
    for file, content in (
        (first, intact[:100] + bytes([intact[100] ^ 1]) + intact[101:]),
        (first, intact[:-1]),
        (first, second.read_bytes()),
        (last, b""),
        (path, replace(manifest, parts=manifest.parts - 1).encode()),
        (path, replace(manifest, parts=manifest.parts + 1).encode()),
        (path, replace(manifest, schema=len(load_migrations("mysql")) + 1).encode()),
        (path, b"{"),
    ):
        original = file.read_bytes()
        file.write_bytes(content)
        assert zapfs("verify") == 1
        assert zapfs("restore", on="restored") == 1
        file.write_bytes(original)
    with connected("restored") as cursor:
        assert existing_tables(cursor) == set()
    assert (zapfs.destination / "damage.json").exists()


def test_backup_is_unreadable_without_its_master_key(zapfs):
    zapfs.back_up()
    assert not any(b"photos" in part.read_bytes() or part.read_bytes()[1:4] == b"\xb5/\xfd" for part in zapfs.parts())
    zapfs.patch.setenv("ZAPFS_IAM_MASTER_KEY", base64.b64encode(bytes(32)).decode())
    assert zapfs("verify") == 1
    assert "is encrypted with master key" in zapfs.output
    assert not (zapfs.destination / "damage.json").exists()


def test_retention_deletes_only_after_a_verified_backup_and_not_during_a_pause(zapfs):
    zapfs.patch.setenv("ZAPFS_DATABASE_BACKUP_KEEP", "1")
    zapfs.patch.setenv("ZAPFS_DATABASE_BACKUP_KEEP_DAYS", "0")
    good = zapfs.back_up()
    with zapfs.patch.context() as patch:  # a destination that stores other bytes than it was sent
        patch.setattr(database_archive.DatabaseArchive, "write", _damaging(zapfs))
        assert zapfs("backup") == 1
    assert "checksum mismatch" in zapfs.output
    assert zapfs.names() == [good]

    with connected("zapfs") as cursor:
        cursor.execute("INSERT INTO note (name, document) VALUES (%s, %s)", (PAUSE_NOTE, Pause("accepted", 1).encode()))
        assert [zapfs.back_up(), good] == zapfs.names()
        cursor.execute("DELETE FROM note WHERE name = %s", (PAUSE_NOTE,))
    newest = zapfs.back_up()
    assert zapfs.names() == [newest]
    assert {part.stem for part in zapfs.parts()} == {newest}


def test_restore_reports_damage_as_verify_does(zapfs):
    zapfs.back_up()
    zapfs.parts()[0].write_bytes(b"other bytes")
    assert zapfs("restore", on="restored") == 1
    assert (zapfs.destination / "damage.json").exists()


def test_backup_that_is_not_listed_yet_keeps_its_hold(zapfs):
    scan = ProcessFiles.scan
    zapfs.patch.setattr(
        ProcessFiles, "scan", lambda files, folder: iter(()) if folder == "database" else scan(files, folder)
    )
    zapfs.back_up()
    with closing(mysql.MysqlStore(sql_server.shared().url("zapfs"), 2)) as store:
        assert len(read_holds(store)) == 1


def test_manifest_that_is_written_after_the_lock_was_lost_is_withdrawn(zapfs):
    good, write = zapfs.back_up(), ProcessFiles.write

    def late(files, path, data):
        if path.startswith("database/"):
            (zapfs.destination / "lock.json").unlink()
        return write(files, path, data)

    zapfs.patch.setattr(ProcessFiles, "write", late)
    assert zapfs("backup") == 1
    assert zapfs.names() == [good]


def _damaging(zapfs: Operator):
    write = database_archive.DatabaseArchive.write

    def damaged(*arguments):
        manifest = write(*arguments)
        zapfs.parts()[-1].write_bytes(b"other bytes")
        return manifest

    return damaged


def test_older_and_foreign_databases_are_not_backed_up(zapfs):
    good = zapfs.back_up()
    with zapfs.patch.context() as patch:
        patch.setattr(gateway_database.RememberedMark, "expected", lambda *_: DatabaseMark(ID, 43))
        assert zapfs("backup") == 1
    assert "older copy" in zapfs.output
    with connected("zapfs") as cursor:
        cursor.execute("UPDATE note SET document = 'cd' WHERE name = 'database'")
    assert zapfs("backup") == 1
    assert "another cluster" in zapfs.output
    assert zapfs.names() == [good]


def test_backup_is_refused_while_another_process_has_the_lease(zapfs):
    with connected("zapfs") as cursor:
        cursor.execute(
            "INSERT INTO lease (name, holder, expires_ms) VALUES ('database-backup', 'gateway-2', %s)", (2**62,)
        )
    zapfs.patch.setattr("app.cli.backup.database.BACKUP_LOCK_SECONDS", 0.05)
    assert zapfs("backup") == 1
    assert "another process is backing up" in zapfs.output


def test_schedule_replaces_a_backup_that_is_missing_or_damaged(zapfs):
    url = sql_server.shared().url()
    settings = Settings(metadata_url=url, database_backup_to=str(zapfs.destination), node_id="gateway-1")
    sealer = Sealer(bytes(range(32)), os.urandom)
    with closing(mysql.MysqlStore(url, 1)) as store:
        expected = partial(DatabaseMark, store.note_get("database").decode())
        deps = DatabaseBackupDeps(store, sealer, None, lambda call, *values: call(*values), expected, "gateway-1")
        backups = DatabaseBackups(replace(settings, disk_reserve_bytes=0), deps)

        def step_after_restart() -> str:
            step(backups)
            return backups.record().name

        first = step_after_restart()
        assert [step_after_restart()] == zapfs.names() == [first]
        zapfs.parts()[0].unlink()
        assert zapfs("verify") == 1
        second = step_after_restart()
        assert zapfs.names() == [second, first]
        (zapfs.destination / "database" / f"{second}.json").unlink()
        assert zapfs("verify", step_after_restart()) == 0


def test_backup_continues_after_an_outage_in_the_middle_of_a_table(zapfs):
    write, records = ProcessFiles.write, []

    def unsteady(files, path, data):
        if path.endswith(".00000001"):
            with connected("zapfs") as cursor:
                records.append(query(cursor, "SELECT document FROM note WHERE name REGEXP '^database-backup/'"))
            if len(records) == 1:
                raise DestinationOutage("Host is down")
        write(files, path, data)

    zapfs.patch.setattr(ProcessFiles, "write", unsteady)
    assert zapfs("backup") == 0, zapfs.output
    assert all("waiting for the destination (Host is down)" in text for text in (zapfs.output, str(records[1])))


def test_destination_that_fails_in_the_middle_of_a_table_gives_one_error_line(zapfs):
    def full(*_, **__):
        raise Unavailable("the destination is gone")

    zapfs.patch.setattr(database_archive.DatabaseArchive, "_add_part", full)
    assert zapfs("backup") == 1
    assert zapfs.output == "zapfs: the destination is gone\n"
