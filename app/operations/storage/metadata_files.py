"""Measures the metadata in a data directory."""

from pathlib import Path

from app.core.space.measurements import MetadataSpace
from app.operations.node.data_dir import DataDir
from app.runtime import disk_usage


class MetadataFiles:
    """The database with its log and checkpoints, the control state, and the node's history."""

    def __init__(self, root: Path) -> None:
        directory = DataDir(root)
        self._root = root
        self._paths = (
            directory.database.parent,
            root / "checkpoints",
            directory.cluster,
            directory.history,
            directory.traces,
            directory.run,
        )
        self._names: tuple[str, str] | None = None
        self._used_bytes: int | None = None
        self._bytes = 0

    def measure(self) -> MetadataSpace:
        """Examines the files only after the file system's usage has changed. Blocks, and raises OSError."""
        self._names = self._names or disk_usage.file_system_names(self._root)
        file_system = disk_usage.file_system_space(self._root, self._names)
        if file_system.used_bytes != self._used_bytes:
            self._bytes = sum(map(disk_usage.allocated_below, self._paths))
            ballast = disk_usage.allocated_below(DataDir(self._root).ballast)
            if file_system.free_bytes >= ballast // 4:  # it has a twin without a name; see app.runtime.ballast
                self._bytes += ballast
            self._used_bytes = file_system.used_bytes
        return MetadataSpace(file_system.name, self._bytes)
