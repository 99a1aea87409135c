"""Names are themselves, byte by byte: a blank at the end, a capital or an accent makes another one on each database."""

from dataclasses import replace

import pytest

from app.adapters.metadata import mysql
from app.core.errors import Missing
from app.core.model import Task
from app.ports.metadata import MetadataStore
from migrations import run
from tests.support import sql_server
from tests.support.metadata_values import BUCKET, OWNER, bucket, new_id

NAMES = ["a", "A", "a ", "a  ", "a\t", "á", "a\u0301", "å", "b", "ß", "ss", "\U0001f600", "\U0001f601"]


def test_similar_names_have_separate_configurations(store: MetadataStore) -> None:
    for name in NAMES:
        store.config_put(BUCKET, "inventory", name, name.encode(), 100)
    assert {name: store.config_get(BUCKET, "inventory", name) for name in NAMES} == {n: n.encode() for n in NAMES}
    assert [name for name, _ in store.configs_scan(BUCKET, "inventory", "", 100)] == sorted(NAMES)
    store.config_delete(BUCKET, "inventory", "a ")
    with pytest.raises(Missing):
        store.config_get(BUCKET, "inventory", "a ")
    assert store.config_get(BUCKET, "inventory", "a") == b"a"


def test_a_configuration_whose_name_is_a_blank_is_not_the_one_a_bucket_has_without_a_name(
    store: MetadataStore,
) -> None:
    store.config_put(BUCKET, "policy", " ", b"named", 100)
    assert store.bucket_get("bucket").configs == {}
    store.bucket_amend(BUCKET, lambda one: replace(one, configs={"policy": b"its own"}))
    assert store.bucket_get("bucket").configs == {"policy": b"its own"}
    assert store.config_get(BUCKET, "policy", " ") == b"named"


def test_notes_queues_and_leases_of_such_names_are_several(store: MetadataStore) -> None:
    for name in NAMES:
        store.note_put(name, name.encode())
        store.tasks_put(name, [Task(b"id", 0, name.encode())])
        assert store.lease_take(name, f"holder of {name}", 0, 10)
    for name in NAMES:
        assert store.note_get(name) == name.encode()
        assert [task.body for task in store.tasks_due(name, 0, 10)] == [name.encode()]
    assert [name for name, _ in store.notes_scan("a", "", 100)] == sorted(n for n in NAMES if n.startswith("a"))


def test_owners_with_similar_ids_have_separate_buckets(store: MetadataStore) -> None:
    other = bucket("other", new_id(), OWNER + " ")
    store.bucket_create(other)
    assert [one.name for one in store.buckets_scan(OWNER, "", "", 10)] == ["bucket"]
    assert store.buckets_scan(OWNER + " ", "", "", 10) == [other]


@pytest.mark.system
class TestMigrationOnServer:
    HISTORY = ("initial", "stacks_and_configs", "bucket_usage")

    def test_names_of_an_older_mysql_become_exact_and_its_rows_stay(self, monkeypatch: pytest.MonkeyPatch) -> None:
        connection = sql_server.shared().connect("mysql")
        cursor = connection.cursor()
        cursor.execute("DROP DATABASE IF EXISTS older")
        cursor.execute("CREATE DATABASE older")
        cursor.execute("USE older")
        load = run.load_migrations
        with monkeypatch.context() as older:
            older.setattr(run, "load_migrations", lambda *given: load(*given)[: len(self.HISTORY)])
            assert run.migrate_mysql(cursor) == len(self.HISTORY)
        rows = "INSERT INTO bucket_config (bucket_id, kind, name, document) VALUES (%s, 'inventory', %s, 'x')"
        cursor.execute(rows, (BUCKET, "Ünï "))
        cursor.execute("INSERT INTO bucket VALUES (%s, 'name', 'owner', 1, 'eu', 'Off', 0)", (BUCKET,))
        assert run.migrate_mysql(cursor) == len(load("mysql"))
        cursor.execute("SELECT name FROM bucket_config")
        assert cursor.fetchall() == (("Ünï ",),)
        cursor.execute(rows, (BUCKET, "Ünï"))
        cursor.execute(rows, (BUCKET, "ünï "))
        cursor.execute("SELECT name, owner FROM bucket WHERE name = 'name '")
        assert cursor.fetchall() == ()
        cursor.execute(
            "SELECT c.table_name, c.column_name FROM information_schema.columns c "
            "JOIN information_schema.statistics i USING (table_schema, table_name, column_name) "
            "WHERE table_schema = 'older' AND c.collation_name IS NOT NULL "
            "AND c.collation_name NOT IN ('utf8mb4_nopad_bin', 'utf8mb4_0900_bin') AND table_name <> 'schema_migration'"
        )
        assert cursor.fetchall() == ()
        cursor.execute("DROP DATABASE older")
        mysql.drop_connection(connection)
