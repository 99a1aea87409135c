"""The metadata stores every suite of this folder that asks for `store` is run on."""

import os
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from app.adapters.metadata.committer.server import Committer
from app.adapters.metadata.mysql import MysqlStore
from app.adapters.metadata.store import SqliteStore
from app.core.callbacks import do_nothing
from app.core.model import Versioning
from app.ports.metadata import MetadataStore
from tests.support import shards, sql_server
from tests.support.committer import always_sharing
from tests.support.empty_database import ensure_database
from tests.support.metadata_values import bucket
from tests.support.partition_check import misplaced_rows
from tests.support.version_stacks import switch


def sqlite_store(directory: Path) -> MetadataStore:
    path = directory / "zapfs.db"
    ensure_database(path)
    return SqliteStore(path)


class StoreWithCommitter(SqliteStore):
    """Sends every write that it can to a committer in this process."""

    def __init__(self, directory: Path) -> None:
        path = directory / "zapfs.db"
        ensure_database(path)
        self._directory = os.open(directory, os.O_RDONLY)
        socket = Path(f"/proc/self/fd/{self._directory}/committer")  # the path of a socket must be short
        self._committer: Committer | None = Committer(str(path), socket, do_nothing, traceback.print_exception)
        super().__init__(path, socket, workers=8)
        always_sharing(self)

    def close(self) -> None:
        super().close()
        if self._committer is not None:
            self._committer.close()
            self._committer = None
            os.close(self._directory)


def server_store(_: Path) -> MetadataStore:
    sql_server.shared().wipe()
    return MysqlStore(sql_server.shared().url(), 16)


def sharded_store(_: Path) -> MetadataStore:
    return MysqlStore(shards.wiped_url(), 16)


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """What only MySQL or Vitess does is tested only there. None leaves the decision to others."""
    if collection_path.name.startswith("test_vitess"):
        return None if sql_server.ON_VITESS else True
    is_of_mysql = collection_path.name in ("test_mysql_8.py", "test_mysql_group.py")
    return True if is_of_mysql and not sql_server.ON_MYSQL else None


ON_SERVER = pytest.param(server_store, id=sql_server.ON.partition("-")[0], marks=pytest.mark.system)
"""In one worker of pytest-xdist, so that one server serves them all."""
ON_SHARDS = pytest.param(sharded_store, id="shards", marks=pytest.mark.system)


@pytest.fixture(
    params=[
        pytest.param(sqlite_store, id="sqlite"),
        pytest.param(StoreWithCommitter, id="committer"),
        ON_SERVER,
        ON_SHARDS,
    ]
)
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[MetadataStore]:
    make: Callable[[Path], MetadataStore] = request.param
    store = make(tmp_path)
    store.bucket_create(bucket())
    yield store
    store.close()
    if make is sharded_store:
        assert not misplaced_rows(shards.shared_url())


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A database with one bucket and no connections, for tests of several processes."""
    path = tmp_path / "zapfs.db"
    ensure_database(path)
    store = SqliteStore(path)
    store.bucket_create(bucket())
    store.close()
    return path


@pytest.fixture
def enabled(store: MetadataStore) -> MetadataStore:
    """Return `store` with versioning enabled on its bucket."""
    switch(store, Versioning.ENABLED)
    return store
