"""The disks of a `zapfs server`, started and stopped in this process as its front process does, without workers."""

import os
import shutil
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from app.adapters.metadata.store import SqliteStore
from app.adapters.standby.link import COMPLETE, read_link
from app.cli.serve import server
from app.config.settings import resolve_settings
from app.core.placement.shared_disks import Backing
from app.operations.database import database_run
from app.operations.node import server_places
from app.operations.node.data_dir import DataDir
from app.runtime import physical_disks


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
    """A server with `root/data` and the devices `root/NAME`. Each counts as a disk of its own."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch, devices: Sequence[str] = "") -> None:
        self.root, self.devices = root, devices
        self.lines: list[str] = []
        flags = {"dev": "true", "data_dir": str(root / "data"), "s3_bind": "127.0.0.1:0", "admin_bind": "127.0.0.1:0"}
        if devices:
            flags["devices"] = ",".join(str(root / name) for name in devices)
        self.settings = resolve_settings(flags, {}, None)
        for name in devices:
            (root / name).mkdir(parents=True, exist_ok=True)
        monkeypatch.setattr(
            physical_disks, "backing_of", lambda path: Backing(frozenset({str(_disk_of(path))}), str(path))
        )
        monkeypatch.setattr(server_places, "_is_mounted", lambda path: not Path(f"{_disk_of(path)}.taken").exists())
        self._monkeypatch = monkeypatch

    def start(self, failed: Path | None = None) -> str:
        """Returns what the start printed."""
        self.lines.clear()
        for name in ("print_line", "print_error"):
            self._monkeypatch.setattr(server, name, self.lines.append)
        sockets = server.Sockets()
        try:
            _, prepared = server._choose_and_prepare(self.settings, failed, sockets)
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

    def lose(self, *names: str) -> None:
        for name in names:
            (self.root / name).rename(self.root / f"{name}.taken")

    def bring_back(self, *names: str) -> None:
        for name in names:
            shutil.rmtree(self.root / name, ignore_errors=True)
            (self.root / f"{name}.taken").rename(self.root / name)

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
