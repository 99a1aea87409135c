"""Writes the copies of one checkpoint to several disks at once. A disk that fails or hangs does not stop the others."""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeVar

from app.backup.rules.manifests import CheckpointManifest
from app.backup.stores import layers
from app.backup.stores.checkpoint_writer import CheckpointPlan, CheckpointWriter
from app.backup.stores.files import translating_os_errors
from app.core.errors import StoreError, Unavailable
from app.runtime.side_thread import SideCall, SideThread

T = TypeVar("T")
_READ_BYTES: Final = 128 * layers.BLOCK_BYTES
_STALL_SECONDS: Final = 120.0  # without progress; covers a spin-up, and the deletion of a large file
_POLL_SECONDS: Final = 1.0


class CheckpointCopies:
    """Methods block, and raise Unavailable after `should_stop`.

    `failures`: why a disk got no copy. `damage`: what was found in earlier checkpoints.
    """

    def __init__(self, plan: CheckpointPlan, should_stop: Callable[[], bool]) -> None:
        self.failures: dict[Path, str] = {}
        self.damage: list[str] = []
        self._plan = plan
        self._should_stop = should_stop
        self._writers: dict[Path, tuple[CheckpointWriter, SideThread]] = {}
        self._calls: dict[Path, SideCall[Any]] = {}  # the latest of each writer
        self._closing: list[SideCall[None]] = []

    def prepare(self, roots: Sequence[Path], wanted: int) -> None:
        """Begin copies on the first `wanted` disks that work."""
        while roots and (missing := wanted - len(self._writers)):
            chosen, roots = roots[:missing], roots[missing:]
            self._writers |= {root: (CheckpointWriter(root, self._plan), SideThread()) for root in chosen}
            self._on_each(chosen, CheckpointWriter.prepare)
        self.damage = [writer.damage for writer, _ in self._writers.values() if writer.damage]

    def copy_next(self, read: Callable[[int], bytes]) -> int:
        """Store the next piece of the database; returns its length, 0 at the end."""
        data = read(_READ_BYTES)
        blocks = layers.hash_blocks(data)
        self._on_each(self._writers, lambda writer: writer.add(blocks))
        return len(data)

    def finish(self, manifest: CheckpointManifest, small_files: Mapping[str, bytes]) -> dict[Path, CheckpointManifest]:
        """Returns the copies that are durable and verified, by disk."""
        return self._on_each(self._writers, lambda writer: writer.finish(manifest, small_files))

    def close(self) -> None:
        """Remove unfinished copies. A slow disk does that in the background."""
        for root in list(self._writers):
            self._end(root)
        for call in self._closing:
            with suppress(OSError):  # finished copies were synced and read back
                call.wait(_POLL_SECONDS)

    def _on_each(self, roots: Iterable[Path], function: Callable[[CheckpointWriter], T]) -> dict[Path, T]:
        calls = {root: self._writers[root][1].begin(_call, function, self._writers[root][0], root) for root in roots}
        self._calls |= calls
        results = {}
        for root, call in calls.items():
            try:
                results[root] = self._wait(root, call)
            except StoreError as error:
                if self._should_stop():
                    raise
                self.failures[root] = str(error)
                self._end(root)
        return results

    def _wait(self, root: Path, call: SideCall[T]) -> T:
        writer = self._writers[root][0]
        steps, since = writer.steps, time.monotonic()
        while not self._should_stop():
            with suppress(TimeoutError):
                return call.wait(_POLL_SECONDS)
            if writer.steps != steps:
                steps, since = writer.steps, time.monotonic()
            elif time.monotonic() - since > _STALL_SECONDS:
                raise Unavailable(f"{root.absolute()}: no response within {_STALL_SECONDS:g} s")
        raise Unavailable("cancelled")

    def _end(self, root: Path) -> None:
        writer, thread = self._writers.pop(root)
        if call := self._calls.pop(root, None):
            call.abandon()
        self._closing.append(thread.begin(writer.close))
        thread.close()


def _call(function: Callable[[CheckpointWriter], T], writer: CheckpointWriter, root: Path) -> T:
    with translating_os_errors(root.absolute()):
        return function(writer)
