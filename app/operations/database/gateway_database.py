"""Opens the database of a gateway, or the MySQL database of a server, so that it is used only while it is the current
one."""

import json
import os
import time
from collections.abc import Callable
from contextlib import closing
from typing import Final

from app.adapters.cluster.local import StateFileFollower
from app.adapters.metadata.store import SqlStore
from app.core.cluster import ClusterState
from app.core.cluster.database import (
    ACCEPT_COMMAND,
    DatabaseMark,
    foreign_incarnation_reason,
    recorded_mark,
    wrong_database_reason,
)
from app.core.cluster.state import SPREAD_BUCKETS
from app.core.errors import Missing, WrongDatabase
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.operations.storage import stores
from app.ports.cluster_database import ClusterDatabase
from app.runtime.durable_files import write_shared
from migrations.run import is_initialized_mysql

_MARK_FILE: Final = "database.json"


class RememberedMark:
    """The highest position that this gateway has seen. Its agent process writes the file, and all its processes read
    it. The file is beside the control state and is removed with it."""

    def __init__(self, settings: StorageOptions) -> None:
        self._path = DataDir(settings.data_dir).cluster / _MARK_FILE

    def read(self) -> DatabaseMark:
        """An empty mark when the file is missing or damaged: the control state has an earlier one."""
        try:
            database_id, position, *partitions = json.loads(self._path.read_bytes())
            return DatabaseMark(str(database_id), int(position), tuple(map(int, partitions)))
        except (OSError, ValueError, TypeError):
            return DatabaseMark()

    def expected(self, state: ClusterState) -> DatabaseMark:
        """The cluster's database, and the higher of the positions in the control state and here."""
        return recorded_mark(state).at_least(self.read())

    def write(self, mark: DatabaseMark) -> None:
        """Store a mark that is ahead, or of another database, durably. Raises StoreError."""
        before = self.read()
        database_id, position, partitions = after = mark.at_least(before)
        if after != before:
            write_shared(self._path, json.dumps([database_id, position, *partitions]).encode())


def open_verified(settings: StorageOptions, state: Callable[[], ClusterState]) -> tuple[SqlStore, ClusterDatabase]:
    """The metadata store, which raises WrongDatabase while it has the wrong database. Raises StoreError."""
    store = stores.open_metadata(settings)
    remembered = RememberedMark(settings)
    store.spreads = lambda is_sharded: _spreads(settings.spread_buckets, is_sharded, state())
    return store, store.verify_against(
        lambda: remembered.expected(state()), time.monotonic, int.from_bytes(os.urandom(2)), state
    )


def _spreads(setting: str, is_sharded: bool, state: ClusterState) -> bool:
    return (setting == "always" or (setting == "auto" and is_sharded)) and state.written_formats >= SPREAD_BUCKETS


def refusal_reason(settings: StorageOptions) -> str:
    """Why a gateway with these settings refuses its database; "" when it does not. Changes nothing. Raises
    StoreError."""
    state = saved_state(settings)
    if not state.database_id:
        return ""
    expected = RememberedMark(settings).expected(state)
    store, database = open_verified(settings, lambda: state)
    with closing(store):
        found = database.find()
        return foreign_incarnation_reason(found, state) or wrong_database_reason(found, expected)


def refuse_empty_database(settings: StorageOptions, override: str) -> None:
    """Before `zapfs migrate` with the data directory of a gateway: raises WrongDatabase instead of creating tables for
    a cluster that has a database. `override`: the flag that allows it. Raises StoreError."""
    if _is_initialized(settings):
        return
    state = saved_state(settings)
    if state.database_id and (state.managers or settings.metadata_url):  # a single server has no managers
        raise WrongDatabase(
            f"the metadata database is empty, but the cluster of {settings.data_dir} has database "
            f"{state.database_id}. Restore that database. To abandon all objects instead, run `zapfs migrate "
            f"{override}`, then `{ACCEPT_COMMAND}` on a gateway"
        )


def saved_state(settings: StorageOptions) -> ClusterState:
    """The control state in the data directory; an empty one before the first start."""
    try:
        return StateFileFollower(DataDir(settings.data_dir).cluster).state()
    except Missing:
        return ClusterState()


def _is_initialized(settings: StorageOptions) -> bool:
    if not settings.metadata_url:
        database = DataDir(settings.data_dir).database
        return database.exists() and database.stat().st_size > 0
    with stores.shard_cursor(stores.shard_addresses(settings)[0]) as cursor:
        return is_initialized_mysql(cursor)
