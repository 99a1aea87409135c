"""Tasks with a connection of their own fail unless the database confirms their work."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_sharded_restore import ShardedRestore
from app.backup.stores.shard_snapshots import DatabaseSnapshot, ShardReader
from app.core.errors import OutcomeUnknown, Unavailable
from app.core.partitions import UNSHARDED
from app.operations.storage import stores

ADDRESS = mysql.parse_mysql_url("mysql://zapfs:secret@database.invalid/zapfs")


@pytest.fixture
def cursor(monkeypatch):
    """That of a database whose confirmations fail."""
    made = Mock(fetchall=list)
    monkeypatch.setattr(mysql, "list_shards", lambda _: (UNSHARDED,))
    monkeypatch.setattr(mysql, "cursor", lambda _: nullcontext(made))
    monkeypatch.setattr(mysql, "confirm", Mock(side_effect=OutcomeUnknown("not confirmed")))
    yield made
    mysql.confirm.assert_called_once_with(made, ADDRESS.of_shard(UNSHARDED))


def test_unconfirmed_backup_is_not_finished(cursor):
    with pytest.raises(Unavailable, match="not confirmed"):
        DatabaseSnapshot(ADDRESS, [ShardReader(UNSHARDED, Mock(cursor=cursor))]).finish()


def test_unconfirmed_restore_is_not_finished(cursor):
    with pytest.raises(Unavailable, match="not confirmed"):
        ShardedRestore(ADDRESS, {UNSHARDED: Mock(cursor=cursor)}).finish(None)


def test_unconfirmed_schema_migration_is_not_finished(cursor, monkeypatch):
    monkeypatch.setattr(stores, "database_address", lambda _: ADDRESS)
    monkeypatch.setattr(stores.run, "migrate_mysql", Mock())
    with pytest.raises(Unavailable, match="not confirmed"):
        stores.migrate_database(Mock())
