"""Divides a machine among its worker processes, so that their totals stay bounded. Manual: docs/reference/sizing.md."""

from typing import Final, NamedTuple

from app.core import limits
from app.core.limits import MIB

_WORKER_MEMORY_BYTES: Final = 256 * MIB  # of the machine, for each worker that it gets by default
_FULL_SHARES: Final = 4  # up to this many workers have the largest share each
_CLUSTER_WORKERS_MAX: Final = 4  # gateways and file hosts batch their syncs per worker, so more would slow writes
_BUFFER_BYTES_MIN: Final = 4 * limits.CHUNK_BYTES_MAX
_DATABASE_CONNECTIONS: Final = 16


class WorkerBudget(NamedTuple):
    """The share of one worker. `rate_columns` is that of all: a reload runs two generations of workers at once."""

    buffer_bytes: int  # of uploads, and as much again for their encoded fragments
    idle_buffer_bytes: int  # kept for the next upload
    read_ahead_bytes: int
    download_bytes: int  # of the pieces that downloads share
    download_places_bytes: int  # of what every download needs, however slow it is
    send_queue_bytes: int  # in the sockets of fast clients
    sql_cache_bytes: int  # of all its SQLite connections
    offload_threads: int
    device_threads: int  # for each device
    database_connections: int
    rate_columns: int


class MachineBudget(NamedTuple):
    """The cores and the bytes of memory that a node may use."""

    cores: int
    memory: int

    @property
    def server_workers(self) -> int:
        """The default of a server: one for each core, as far as the memory allows."""
        return max(1, min(self.cores, self.memory // _WORKER_MEMORY_BYTES, limits.WORKERS_MAX))

    @property
    def cluster_workers(self) -> int:
        """The default of a gateway or file host."""
        return min(self.server_workers, _CLUSTER_WORKERS_MAX)

    @property
    def node_file_workers(self) -> int:
        """The default of a file host that shares its machine with a gateway. It needs less CPU time than that, and
        fewer workers share more of their syncs."""
        return _between(self.cores // 2, 1, self.cluster_workers)

    @property
    def is_small(self) -> bool:
        """Whether saving memory matters more than speed."""
        return self.memory < 2 * _WORKER_MEMORY_BYTES

    def per_worker(self, workers: int) -> WorkerBudget:
        """The buffers of all workers take a quarter of the memory, but each has room for four chunks."""
        shares = max(workers, _FULL_SHARES)
        buffer_bytes = _between(self.memory // 4 // shares // MIB * MIB, _BUFFER_BYTES_MIN, limits.BUFFER_BUDGET_BYTES)
        return WorkerBudget(
            buffer_bytes=buffer_bytes,
            idle_buffer_bytes=2 * MIB if self.is_small else limits.BUFFER_IDLE_BYTES_MAX,
            read_ahead_bytes=limits.CHUNK_BYTES_MAX if self.is_small else buffer_bytes // 2,
            download_bytes=limits.CHUNK_BYTES_MAX if self.is_small else buffer_bytes // 2,
            download_places_bytes=self.memory // 2 // workers,
            send_queue_bytes=4 * MIB if self.is_small else buffer_bytes // 4,
            sql_cache_bytes=buffer_bytes // 4,
            offload_threads=_share(limits.OFFLOAD_THREADS, shares),
            device_threads=_share(limits.DEVICE_THREADS, shares),
            database_connections=_share(_DATABASE_CONNECTIONS, shares),
            rate_columns=2 * workers,
        )


def _share(full: int, shares: int) -> int:
    """Beyond eight workers the total stays the same, until each has half. Fewer would let one slow job block it."""
    return _between(full * 2 * _FULL_SHARES // shares, full // 2, full)


def _between(value: int, least: int, most: int) -> int:
    return min(max(value, least), most)
