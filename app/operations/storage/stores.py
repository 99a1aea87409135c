"""Opens the metadata database and the device in the data directory."""

import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from functools import cache, partial
from typing import Any

from app.adapters.metadata import sqlite
from app.adapters.metadata.buckets import BucketCache
from app.adapters.metadata.mysql_address import MysqlAddress, parse_mysql_url
from app.adapters.metadata.sqlite_memory import limit_page_caches
from app.adapters.metadata.store import SqliteStore, SqlStore
from app.adapters.storage.device_files import DeviceFiles
from app.adapters.storage.recovery import read_marker
from app.adapters.storage.store import SegmentStore
from app.core.health.database_space import sqlite_floor
from app.core.limits import SQL_RESPONSE_SECONDS_MAX
from app.core.placement.cluster_map import ZSTD
from app.operations.node.data_dir import DataDir
from app.operations.options import StorageOptions
from app.operations.storage.local_devices import disk_files
from app.ports.storage import Compressor
from app.runtime import disk_space
from app.runtime.presence import exists
from app.runtime.tasks import ThreadPool
from app.services.placement.compressed_disk import CompressedDisk, IndexedChunks
from migrations import run
from migrations.run import migrate_sqlite

_SPACE_CHECK_SECONDS = 0.01


def server_device(settings: StorageOptions) -> DeviceFiles:
    """The device of `zapfs server`."""
    return replace(disk_files(settings, str(DataDir(settings.data_dir).device)), locks=None, has_groups=False)


def server_device_id(settings: StorageOptions) -> str:
    """The ID of that device, "" before its first recovery. Raises Corrupt, OSError."""
    marker = read_marker(server_device(settings))
    return "" if marker is None else marker.device_id


def migrate_metadata(settings: StorageOptions) -> None:
    """Before a start: update the schema of the SQLite database. A shared database is only checked; `zapfs migrate`
    updates it. Raises MigrationError, StoreError, sqlite3.Error."""
    if not settings.metadata_url:
        migrate_sqlite(DataDir(settings.data_dir).database)
        sqlite.prepare_for_full_disk(DataDir(settings.data_dir).database)
        return
    with shard_cursor(shard_addresses(settings)[0]) as cursor:  # the first shard is migrated last
        run.require_current(cursor)


def migrate_database(settings: StorageOptions) -> int:
    """Update the schema of the database; returns the number of its last migration. Raises as migrate_metadata."""
    if not settings.metadata_url:
        return migrate_sqlite(DataDir(settings.data_dir).database)
    from app.adapters.metadata import mysql  # see shard_addresses

    first, *others = shard_addresses(settings)
    if others:
        with shard_cursor(first) as cursor:
            run.wait_until_migratable(cursor)
    for address in others:
        with shard_cursor(address) as cursor:
            run.migrate_mysql(cursor)
    with shard_cursor(first) as cursor:
        number = run.migrate_mysql(cursor)
        mysql.confirm(cursor, first)
    return number


def database_address(settings: StorageOptions) -> MysqlAddress:
    """The database of `metadata_url`, how its servers are verified, and the certificate for them."""
    address = parse_mysql_url(settings.metadata_url)
    if not settings.metadata_verify_members:
        return address
    if settings.database_secret:
        secret = settings.database_secret
        authority = _authority(secret, settings.database_secret_secondary)
        return replace(address, authority=authority, identity=_client_identity(secret))
    return replace(address, authority=_authority(settings.cluster_secret, settings.cluster_secret_secondary))


@cache
def _authority(secret: bytes, secondary: bytes) -> str:
    from app.adapters.node_tls import create_identity  # `zapfs server` does not need it

    return create_identity(secret, "gateway", secondary).authority.decode()


@cache
def _client_identity(secret: bytes) -> str:
    from app.adapters.node_tls import create_identity  # see _authority

    identity = create_identity(secret, "gateway")
    return (identity.key + identity.certificate).decode()


def shard_addresses(settings: StorageOptions) -> list[MysqlAddress]:
    """The shards of the database of `metadata_url`, in order; one if it is not sharded. Raises StoreError."""
    from app.adapters.metadata import mysql  # 11 MiB that `zapfs server` does not need

    address = database_address(settings)
    return [address.of_shard(shard) for shard in mysql.list_shards(address)]


def topology_problem(settings: StorageOptions) -> str:
    """For a database with shards: why Vitess's topology service cannot be used; "" if it can. Raises StoreError."""
    from app.adapters.metadata import mysql  # see shard_addresses

    address = database_address(settings)
    return "" if address.shards else mysql.topology_problem(address)


def shard_cursor(address: MysqlAddress) -> AbstractContextManager[Any]:
    """A cursor of one of `shard_addresses`."""
    from app.adapters.metadata import mysql  # see shard_addresses

    return mysql.cursor(address)


def shut_out_old_gateways(settings: StorageOptions) -> None:
    """Of ZapFS's own replicated database, for good. Raises StoreError."""
    from app.adapters.metadata import mysql, mysql_fence  # see shard_addresses

    with mysql.cursor(database_address(settings), SQL_RESPONSE_SECONDS_MAX) as cursor:
        mysql_fence.shut_out_old_gateways(cursor)


def open_metadata(settings: StorageOptions, *, sharing_workers: int = 0) -> SqlStore:
    """The database of `metadata_url`, or the SQLite database of the data directory. Raises StoreError.

    `sharing_workers`: in a worker of a server that has a committer, the number of its workers.
    """
    if settings.metadata_url:
        from app.adapters.metadata.mysql import MysqlStore  # see shard_addresses

        store: SqlStore = MysqlStore(database_address(settings), settings.metadata_connections)
        store.is_disk_full = _briefly_cached(partial(exists, DataDir(settings.data_dir).database_full))
        return store
    limit_page_caches(settings.worker_budget.sql_cache_bytes)
    directory = DataDir(settings.data_dir)
    store = SqliteStore(directory.database, directory.committer if sharing_workers else None, sharing_workers)
    floor = sqlite_floor(settings.disk_reserve_bytes)
    store.is_disk_full = _briefly_cached(lambda: disk_space.free_bytes(settings.data_dir) < floor)
    return store


def _briefly_cached(is_full: Callable[[], bool]) -> Callable[[], bool]:
    """Saves a system call for most uploads. Only a negative result is cached."""
    next_check = 0.0

    def check() -> bool:
        nonlocal next_check
        if (now := time.monotonic()) >= next_check:
            with suppress(OSError):  # the commit reports a disk that fails
                if is_full():
                    return True
            next_check = now + _SPACE_CHECK_SECONDS
        return False

    return check


def read_metadata(settings: StorageOptions, *, is_in_use: bool) -> SqlStore:
    """As `open_metadata`, for a check: an SQLite database and its log are never changed. Raises StoreError."""
    if settings.metadata_url:
        return open_metadata(settings)
    path = DataDir(settings.data_dir).database
    return SqlStore(sqlite.ReadOnlyDatabase(str(path), is_in_use=is_in_use), BucketCache(f"{path}.namespace"))


def open_chunks(settings: StorageOptions, offload: ThreadPool) -> CompressedDisk:
    """The chunk store on the recovered device. Raises StoreError."""
    return with_compression(settings, SegmentStore(server_device(settings), offload), offload)


def with_compression(settings: StorageOptions, disk: IndexedChunks, offload: ThreadPool) -> CompressedDisk:
    """The device in the data directory as every reader must see it: it may hold compressed chunks whatever the setting
    is now."""
    return CompressedDisk(disk, _compressor, offload, compresses=settings.compression == ZSTD)


@cache
def _compressor() -> Compressor:
    from app.adapters.storage.codecs import Zstd  # most servers do not need it

    return Zstd()
