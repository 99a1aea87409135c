"""The result of translating MinIO's options."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from app.config.settings import SettingsError
from app.runtime.presence import exists


@dataclass(slots=True)
class MinioForm:
    """The translation of one start.

    `settings`: parsed values, which flags override. `notices`: lines for the operator. `files`: the contents that
    ZapFS's settings take only as a file."""

    settings: dict[str, Any] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)
    files: dict[Path, str] = field(default_factory=dict, repr=False)

    def add_file(self, content: str) -> Path:
        """Where `providing_files` will write it. That is in memory if possible, which a read-only container has too."""
        directory = next((one for one in ("/dev/shm",) if os.access(one, os.W_OK)), "/tmp")  # noqa: S108 -- random names
        path = Path(directory, f"zapfs-{os.urandom(16).hex()}")
        self.files[path] = content
        return path

    @contextmanager
    def providing_files(self) -> Iterator[None]:
        """The files exist within the block, for this user only. Raises SettingsError."""
        owner = os.getpid()
        try:
            for path, content in self.files.items():
                try:
                    path.touch(0o600, exist_ok=False)
                    path.write_text(content)
                except OSError as error:
                    raise SettingsError([f"{path.parent} must be writable: {error.strerror}"]) from None
            yield
        finally:
            for path in filter(exists, self.files if os.getpid() == owner else ()):
                path.unlink()
