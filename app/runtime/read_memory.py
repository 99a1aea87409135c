"""The memory of a process for reads that can also do without it: readahead, and reads that bypass the page cache."""

from app.core import limits
from app.core.machine_budget import WorkerBudget
from app.runtime.buffers import MemoryBudget
from app.runtime.download_budget import DOWNLOADS
from app.runtime.http1.send_queues import SEND_QUEUES
from app.runtime.reused_memory import ReusedMemory


class ReadMemory:
    """Shared by all stores and devices of a process, so that a buffer is seldom mapped and cleared again."""

    def __init__(self, bytes_max: int) -> None:
        self.limit(bytes_max)

    def limit(self, bytes_max: int) -> None:
        """Set the size. Memory that was taken before is returned to the previous budget."""
        self.budget = MemoryBudget(bytes_max, wait_seconds_max=0)
        self.buffers = ReusedMemory(bytes_max // 2)


READ_MEMORY = ReadMemory(limits.BUFFER_BUDGET_BYTES // 2)


def limit_reads(budget: WorkerBudget) -> None:
    """Size all memory that a worker process uses for reads and responses."""
    READ_MEMORY.limit(budget.read_ahead_bytes)
    DOWNLOADS.limit(budget.download_bytes, budget.download_places_bytes)
    SEND_QUEUES.bytes_max = budget.send_queue_bytes
