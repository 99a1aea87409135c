"""The disks of a `zapfs server`, started and stopped in this process as its front process does, without workers."""

import hashlib
import os
import shutil
import sqlite3
import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.adapters.cluster.local import StateFileWriter
from app.adapters.cluster.state_journal import read_recovered_state
from app.adapters.metadata.store import SqliteStore
from app.adapters.standby.files import CONTROL_STATE, ROOT
from app.adapters.standby.link import COMPLETE, read_link
from app.cli import database_commands
from app.cli.serve import server
from app.config.settings import resolve_settings
from app.core.cluster import Limits, Scope, SetLimits
from app.core.garbage_collection import Pause
from app.core.placement.shared_disks import Backing
from app.operations.clock import CLOCK_AND_IDS
from app.operations.database import database_run
from app.operations.database.absent_disks import conditions
from app.operations.database.standby_upkeep import StandbyPlacement, StandbyUpkeep
from app.operations.node import server_places
from app.operations.node.credentials import command_submitter
from app.operations.node.data_dir import DataDir
from app.operations.storage.server_disks import ServerDisks
from app.ports.storage import DEVICE_DOWN, DEVICE_UP, DeviceHealth
from app.runtime import physical_disks
from app.runtime.tasks import Throttle
from app.services.background.pauses import read_pause
from app.services.cluster.disks import DiskChanges
from roles.storage import absent_disks


def flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1]))


def flip_text(path: Path, text: bytes) -> None:
    """Flip a bit in the last occurrence of a text."""
    flip(path, path.read_bytes().rindex(text))


def contents(root: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in root.rglob("*") if path.is_file() and not path.is_symlink()}


class Machine:
    """A server with `root/data` and the devices `root/NAME`. Each counts as a disk of its own, except that `data` is
    on the disk of the device `data_on`."""

    def __init__(
        self, root: Path, monkeypatch: pytest.MonkeyPatch, devices: Sequence[str] = "", data_on: str = "data"
    ) -> None:
        self.root, self.devices, self.data_on = root, devices, data_on
        self.lines: list[str] = []
        self._current: list[Path] = []  # the standbys when the disk of the database was lost
        flags = {"dev": "true", "data_dir": str(root / "data"), "s3_bind": "127.0.0.1:0", "admin_bind": "127.0.0.1:0"}
        if devices:
            flags["devices"] = ",".join(str(root / name) for name in devices)
        self.settings = resolve_settings(flags, {}, None)
        for name in devices:
            (root / name).mkdir(parents=True, exist_ok=True)
        monkeypatch.setattr(physical_disks, "backing_of", self._backing_of)
        monkeypatch.setattr(server_places, "_is_mounted", lambda path: not Path(f"{_disk_of(path)}.taken").exists())
        monkeypatch.setattr(hashlib, "scrypt", cache(hashlib.scrypt))  # or it would take half of each start
        self._monkeypatch = monkeypatch

    def _backing_of(self, path: Path) -> Backing:
        disk = _disk_of(path)
        return Backing(frozenset({str(disk.with_name(self.data_on) if disk.name == "data" else disk)}), str(path))

    def start(self, failed: Path | None = None) -> str:
        """Returns what the start printed."""
        self.lines.clear()
        for name in ("print_line", "print_error"):
            self._monkeypatch.setattr(server, name, self.lines.append)
        sockets = server.Sockets()
        try:
            _, prepared = server._choose_and_prepare(self.settings, failed, sockets, self._current if failed else ())
        except BaseException:
            _close_locks(self.root)  # the front process ends after a refusal
            raise
        finally:
            sockets.close()
        prepared.s3.close()
        prepared.admin.close()
        os.close(prepared.lock)
        self.directory = prepared.directory
        self.in_use = replace(self.settings, data_dir=self.directory.root)
        return "\n".join(self.lines)

    def stop(self) -> None:
        database_run.end_run(self.directory.root)

    def store(self) -> "closing[SqliteStore]":
        return closing(SqliteStore(self.directory.database))

    def put(self, *names: str) -> None:
        """One commit for each."""
        with self.store() as store:
            for name in names:
                store.note_put(f"test/{name}", f"document of {name}".encode())

    def run(self, *names: str) -> str:
        """Start, write and stop."""
        printed = self.start()
        self.put(*names)
        self.stop()
        return printed

    @contextmanager
    def killed(self) -> Iterator[None]:
        """SQLite's log stays after the block, as when the server is killed."""
        database = self.directory.database
        with closing(sqlite3.connect(database)) as keeper:
            keeper.execute("SELECT 1 FROM note").fetchall()
            yield
            saved = {path: path.read_bytes() for path in (database, Path(f"{database}-wal"))}
        for path, data in saved.items():
            path.write_bytes(data.rstrip(b"\0") + bytes(4096) if path != database else data)

    def names(self) -> list[str]:
        with self.store() as store:
            return [name.removeprefix("test/") for name, _ in store.notes_scan("test/", "", 1000)]

    def standbys(self) -> list[str]:
        """The disks with a complete standby."""
        found = read_link(self.directory.database).standbys
        return sorted(_disk_of(Path(each.target)).name for each in found if each.phase == COMPLETE)

    def place(self, name: str) -> DataDir:
        return DataDir(self.root / name if name == "data" else self.root / name / "server")

    def directories(self, *disks: str) -> list[str]:
        return list(dict.fromkeys([*disks, *(["data"] if self.data_on in disks else [])]))

    def lose(self, *names: str) -> None:
        with suppress(AttributeError, FileNotFoundError):  # no start yet, or that disk is already lost
            self._current = [self.place(disk).root for disk in self.standbys()]
        for name in self.directories(*names):
            (self.root / name).rename(self.root / f"{name}.taken")

    def bring_back(self, *names: str) -> None:
        for name in self.directories(*names):
            shutil.rmtree(self.root / name, ignore_errors=True)
            (self.root / f"{name}.taken").rename(self.root / name)

    @contextmanager
    def control_writer(self) -> Iterator[StateFileWriter]:
        copy = server_places.copied_files(self.in_use, CONTROL_STATE)
        with closing(copy.__self__), closing(StateFileWriter(self.directory.cluster, copy=copy)) as writer:
            yield writer

    def set_limit(self, *values: int) -> None:
        """One change of the control state for each. The writer is then killed, so they are only in the journal."""
        with self.control_writer() as writer:
            for value in values:
                assert not writer.submit(SetLimits(f"id-{value}", Scope("all"), Limits(objects=value))).error
            writer._files._close_journal()
            writer._unlock()

    def limit(self, directory: Path | None = None) -> int:
        """The last value of `set_limit`, in the control state of a directory."""
        limits = read_recovered_state(DataDir(directory or self.directory.root).cluster).limits
        return limits[Scope("all").key].objects if limits else 0

    def work(self) -> None:
        """The background work of a running server: witnesses, standbys, and the end of a pause for absent disks."""
        database_run.spread_evidence(self.directory.root)
        log, throttle = Mock(), Throttle(lambda: 1 << 40, time.monotonic, time.sleep)
        with closing(StandbyUpkeep(self.in_use, log)) as upkeep:
            upkeep.step(throttle)
        for _ in range(2):
            StandbyPlacement(self.in_use, log).step(throttle)
            database_run.spread_evidence(self.directory.root)
        running = Mock(config=Mock(settings=self.in_use), run_job=lambda name, seconds, step: step())
        with self.store() as store:
            absent_disks.start(running, store)

    def pause(self) -> Pause | None:
        with self.store() as store:
            return read_pause(store)

    def codes(self) -> list[str]:
        """Of the conditions about the disks of the database."""
        return [each.code for each in conditions(self.directory.root)]

    def accept(self, source: Path | str | None = None) -> int:
        given = Namespace(verb="accept", source=source and Path(source), empty=False, force=False)
        return database_commands.run(given, self.settings)

    @contextmanager
    def _disk_changes(self) -> Iterator[DiskChanges]:
        copy = server_places.copied_files(self.in_use, ROOT)
        with closing(copy.__self__), self.control_writer() as writer:
            disks = ServerDisks(self.in_use, lambda: writer.state().placement)
            disks.after_change = copy
            disks.health = lambda device_id: DeviceHealth(
                DEVICE_UP if self._is_up(disks, device_id) else DEVICE_DOWN, 0, ""
            )
            yield DiskChanges(command_submitter(writer, CLOCK_AND_IDS), disks)

    @staticmethod
    def _is_up(disks: ServerDisks, device_id: str) -> bool:
        return device_id in map(disks.identify, disks.known())

    def replace_disk(self, name: str) -> None:
        """Replace a lost disk, which is kept as `NAME.old`."""
        (self.root / f"{name}.taken").rename(self.root / f"{name}.old")
        (self.root / name).mkdir()
        with self._disk_changes() as changes:
            changes.replace(str(self.root / name), lost=True)

    def add_old_disk(self, name: str, new_name: str) -> None:
        """Add a replaced disk again, which then comes first in `devices`."""
        (self.root / f"{name}.old").rename(self.root / new_name)
        with self._disk_changes() as changes:
            changes.add([str(self.root / new_name)])
        self.settings = replace(self.settings, devices=(str(self.root / new_name), *self.settings.devices))

    def save(self, name: str) -> Path:
        """A copy of a file or directory as it is now, for `put_back`."""
        target = self.root / f"saved-{len(list(self.root.glob('saved-*')))}" / name
        target.parent.mkdir(parents=True)
        _copy(self.root / name, target)
        return target

    def put_back(self, name: str, saved: Path) -> None:
        shutil.rmtree(self.root / name, ignore_errors=True)
        _copy(saved, self.root / name)


def _copy(source: Path, target: Path) -> None:
    shutil.copytree(source, target, symlinks=True) if source.is_dir() else shutil.copy(source, target)


def _disk_of(path: Path) -> Path:
    path = path.absolute()
    return path.parent if path.name == "server" else path


def _close_locks(root: Path) -> None:
    for name in os.listdir("/proc/self/fd"):
        link = Path("/proc/self/fd", name)
        if link.is_symlink() and link.readlink().name == "lock" and link.readlink().is_relative_to(root):
            os.close(int(name))
