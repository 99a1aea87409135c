"""Opens the database of a gateway, or the MySQL database of a server, so that it is used only while it is the current
one."""

import json
import os
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Final

import gevent
from gevent import monkey

from app.adapters.cluster.local import StateFileFollower
from app.adapters.metadata.store import SqlStore
from app.core.cluster import ClusterState
from app.core.cluster.database import (
    ACCEPT_COMMAND,
    DatabaseMark,
    foreign_incarnation_reason,
    recorded_mark,
    shard_title,
    wrong_database_reason,
)
from app.core.cluster.state import SPREAD_BUCKETS
from app.core.errors import Missing, WrongDatabase, result_or_error
from app.core.partitions import UNSHARDED, Shard, parse_shards
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.operations.storage import stores
from app.ports.cluster_database import ClusterDatabase
from app.runtime.durable_files import write_shared
from app.runtime.presence import exists
from migrations.run import is_initialized_mysql

_MARK_FILE: Final = "database.json"


class RememberedMark:
    """The highest position that this gateway has seen. Its agent process writes the file, and all its processes read
    it. The file is beside the control state and is removed with it."""

    def __init__(self, settings: StorageOptions) -> None:
        self._path = DataDir(settings.data_dir).cluster / _MARK_FILE
        self._writing = monkey.get_original("_thread", "allocate_lock")()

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
        """Store a mark that is ahead, or of another database, durably. Raises OSError.

        The checks of the first shard and of the others call it from different threads, each with its own positions."""
        with self._writing:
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
    return (setting == "always" or (setting == "auto" and is_sharded)) and state.all_nodes_read(SPREAD_BUCKETS)


def refusal_reason(settings: StorageOptions) -> str:
    """Why a gateway with these settings refuses its database; "" when it does not. Changes nothing. Raises
    StoreError, also if one of several shards is unusable: nothing can be checked without it."""
    state = saved_state(settings)
    if not state.database_id:
        return ""
    expected = RememberedMark(settings).expected(state)
    store, database = open_verified(settings, lambda: state)
    with closing(store):
        if len(database.shards()) > 1:
            _require_shards(database)
            return ""
        found = database.find()
        return foreign_incarnation_reason(found, state) or wrong_database_reason(found, expected)


def _require_shards(database: ClusterDatabase) -> None:
    checks = [gevent.spawn(result_or_error, partial(database.inspect, shard)) for shard in database.shards()]
    if reasons := [str(error) for check in checks if (error := check.get())]:
        raise WrongDatabase("; ".join(reasons))


def open_for_check(settings: StorageOptions, *, is_in_use: bool) -> SqlStore:
    """As `stores.read_metadata`. With several shards, the store raises WrongDatabase if one is replaced during the
    check: the data of its buckets would look like garbage."""
    state = saved_state(settings) if settings.metadata_url else ClusterState()
    store = stores.read_metadata(settings, is_in_use=is_in_use)
    if len(store.by_shard()) > 1:
        expected = RememberedMark(settings).expected(state)
        store.verify_against(lambda: expected, time.monotonic, 0, lambda: state)
    return store


def refuse_empty_database(settings: StorageOptions, override: str) -> None:
    """Before `zapfs migrate` with the data directory of a gateway: raises WrongDatabase instead of creating tables for
    a cluster that has a database. `override`: the flag that allows it. Raises StoreError."""
    empty = _empty_shard(settings)
    if empty is None:
        return
    state = saved_state(settings)
    if state.database_id and (state.managers or settings.metadata_url):  # a single server has no managers
        lost = "all" if empty.is_whole else "its"
        raise WrongDatabase(
            f"{shard_title(empty)} is empty, but the cluster of {settings.data_dir} has database "
            f"{state.database_id}. Restore that database. To abandon {lost} objects instead, run `zapfs migrate "
            f"{override}`, then `{ACCEPT_COMMAND}` on a gateway"
        )


def saved_state(settings: StorageOptions) -> ClusterState:
    """The control state in the data directory; an empty one before the first start."""
    try:
        return StateFileFollower(DataDir(settings.data_dir).cluster).state()
    except Missing:
        return ClusterState()


def _empty_shard(settings: StorageOptions) -> Shard | None:
    """The first without tables."""
    if not settings.metadata_url:
        database = DataDir(settings.data_dir).database
        return None if exists(database) and database.stat().st_size > 0 else UNSHARDED
    addresses = stores.shard_addresses(settings)
    for shard, address in zip(parse_shards(address.shard for address in addresses), addresses, strict=True):
        with stores.shard_cursor(address) as cursor:
            if not is_initialized_mysql(cursor):
                return shard
    return None
