"""The space that deduplication and compression save."""

from dataclasses import asdict, dataclass


@dataclass(frozen=True, slots=True)
class ChunkTotals:
    """The counters of the database. `content_bytes`: of the chunks that contents list, repetitions included.

    Until the existing rows are counted (`is_complete`), the bytes are 0 and the numbers of rows are estimates."""

    chunks: int = 0
    chunk_bytes: int = 0
    references: int = 0
    content_bytes: int = 0
    is_complete: bool = False


@dataclass(frozen=True, slots=True)
class Savings:
    """Bytes before redundancy. `object_bytes`: of all contents that are stored as chunks. Deduplication saves the first
    part of them, and compression saves its part of the rest. `estimated`: `compression_bytes` is extrapolated from a
    sample. `measured_ms`: when the measurement ended."""

    object_bytes: int = 0
    deduplication_bytes: int = 0
    compression_bytes: int = 0
    estimated: bool = False
    measured_ms: int = 0


def status_field(savings: Savings | None) -> dict[str, int] | None:
    """The savings as a status shows them: without the time, so that the status of an idle server does not change."""
    return None if savings is None else {name: one for name, one in asdict(savings).items() if name != "measured_ms"}
