"""Accidents with a file, a folder or the tables of a cluster, and how each is undone."""

import os
import random
from collections.abc import Iterator
from hashlib import md5
from pathlib import Path

from app.adapters.metadata import mysql, mysql_dialect
from tests.chaos.accidents.sandbox import call
from tests.support.live_files import remove_tree

DELETE, TRUNCATE, FLIP, ROLL_BACK, SWAP = ACCIDENTS = ("delete", "truncate", "flip a bit", "roll back", "swap")
_BLOCK = 4096
_ZEROS = bytes(_BLOCK)


def copy(source: Path, target: Path) -> None:
    """As an operator would: an existing file is overwritten in place."""
    target.parent.mkdir(parents=True, exist_ok=True)
    call("cp", "-aT", "--sparse=always", source, target)


def remove(path: Path) -> None:
    """Remove a file or folder if it exists."""
    if path.is_dir():
        remove_tree(path)
    else:
        path.unlink(missing_ok=True)


def blocks(path: Path) -> Iterator[tuple[int, bytes]]:
    """Offset and bytes of the blocks of a file that are not all zeros. Most of a segment or log is reserved space."""
    with path.open("rb") as file:
        offset = 0
        while block := file.read(_BLOCK):
            if not _ZEROS.startswith(block):
                yield offset, block
            offset += _BLOCK


def fingerprint(path: Path) -> str:
    """Equal for equal contents; "" for a path that does not exist."""
    if path.is_dir():
        return md5(repr([(each.name, fingerprint(each)) for each in sorted(path.iterdir())]).encode()).hexdigest()
    if not path.is_file():
        return ""
    digest = md5(b"%d" % path.stat().st_size)
    for offset, block in blocks(path):
        digest.update(b"%d" % offset + block)
    return digest.hexdigest()


class FileAccident:
    """One accident with a file or folder. `source`: the older or foreign version. `store`: for saved versions."""

    def __init__(self, path: Path, accident: str, source: Path | None, store: Path) -> None:
        self._path, self._accident, self._source = path, accident, source
        self._saved, self._damaged, self._latest = store / "saved", store / "damaged", store / "latest"
        self._unlinked: int | None = None
        self.is_in_place = True

    def happen(self, dice: random.Random) -> str:
        """Do the damage; returns the details."""
        path, is_renamed = self._path, dice.random() < 0.5
        copy(path, self._saved)
        if self._accident in (TRUNCATE, FLIP):
            detail = self._damage_in_place(dice)
        elif self._source and path.is_file() and not is_renamed:
            copy(self._source, path)
            detail = "overwritten in place"
        else:
            self.is_in_place = False
            self._unlinked = os.open(path, os.O_RDONLY) if path.is_file() else None
            _replace(path, self._source)
            detail = "replaced" if self._source else ""
        _replace(self._damaged, path)
        return detail

    def has_moved_on(self) -> bool:
        """Whether ZapFS has repaired the file or written to it since."""
        return fingerprint(self._path) != fingerprint(self._damaged)

    def undo(self) -> None:
        """Put the saved version back, with whatever was written to it through open descriptors after its deletion."""
        _replace(self._latest, self._path)
        if self._unlinked is not None:
            call("cp", "--sparse=always", f"/proc/{os.getpid()}/fd/{self._unlinked}", self._saved)
        _replace(self._path, self._saved)

    def undo_the_undo(self) -> None:
        """Return to the version that ZapFS had moved on to. Damaged blocks that it has not written since are restored
        in a file that was damaged in place. Segments are independent files, so the saved ones join the new ones."""
        _replace(self._path, self._latest)
        if self._path.name == "segments":
            copy(self._saved, self._path)
        elif self._accident in (TRUNCATE, FLIP) and self._path.exists():
            damaged = dict(blocks(self._damaged))
            with self._path.open("r+b") as file:
                for offset, block in blocks(self._saved):
                    left = damaged.get(offset, b"").rstrip(b"\0")
                    if os.pread(file.fileno(), _BLOCK, offset).rstrip(b"\0") == left:
                        os.pwrite(file.fileno(), block, offset)

    def _damage_in_place(self, dice: random.Random) -> str:
        """At a byte that is in use."""
        offset, block = dice.choice(list(blocks(self._path)))
        at = dice.choice([at for at, byte in enumerate(block) if byte])
        if self._accident == TRUNCATE:
            size = dice.choice((0, offset, offset + at))
            os.truncate(self._path, size)
            return f"to {size} bytes"
        bit = dice.randrange(8)
        with self._path.open("r+b") as file:
            os.pwrite(file.fileno(), bytes([block[at] ^ 1 << bit]), offset + at)
        return f"bit {bit} of byte {offset + at}"


def _replace(path: Path, source: Path | None) -> None:
    remove(path)
    if source is not None and source.exists():
        copy(source, path)


def dump(address: mysql.MysqlAddress) -> list[str]:
    """Statements in the order of mariadb-dump, of one snapshot."""
    statements = []
    with mysql.cursor(address) as cursor:
        cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        cursor.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        cursor.execute("SHOW TABLES")
        for (table,) in sorted(cursor.fetchall()):
            cursor.execute(f"SHOW CREATE TABLE {table}")
            statements.append(cursor.fetchall()[0][1])
            cursor.execute(f"SELECT * FROM {table}")
            if rows := [f"({', '.join(map(mysql_dialect.literal, row))})" for row in cursor.fetchall()]:
                statements.append(f"INSERT INTO {table} VALUES {', '.join(rows)}")
    return statements


def load(address: mysql.MysqlAddress, statements: list[str]) -> None:
    """Replace the database by a dump. Connections of others stay open."""
    with mysql.cursor(address) as cursor:
        for statement in ("DROP DATABASE zapfs", "CREATE DATABASE zapfs", "USE zapfs", *statements):
            cursor.execute(statement)


class SqlAccident:
    """One accident with the database of a cluster. `source`: the older or foreign dump."""

    def __init__(self, address: mysql.MysqlAddress, accident: str, source: list[str]) -> None:
        self._address, self._accident, self._source = address, accident, source
        self._saved: list[str] = []
        self._damaged: list[str] = []
        self._latest: list[str] = []
        self._flipped: tuple[bytes, bytes] | None = None

    def happen(self, dice: random.Random) -> str:
        """Do the damage; returns the details. A truncated dump ends after any statement."""
        self._saved, detail = dump(self._address), ""
        if self._accident == FLIP:
            detail = self._flip(dice)
        elif self._accident == TRUNCATE:
            kept = dice.randrange(len(self._saved))
            load(self._address, self._saved[:kept])
            detail = f"before {self._saved[kept][:30]!r}"
        else:
            load(self._address, self._source)
        self._damaged = dump(self._address)
        return detail

    def has_moved_on(self) -> bool:
        """Whether ZapFS has written to the database since."""
        return dump(self._address) != self._damaged

    def undo(self) -> None:
        """Load the saved dump."""
        self._latest = dump(self._address)
        load(self._address, self._saved)

    def undo_the_undo(self) -> None:
        """Return to the database that ZapFS had moved on to, without the flipped bit."""
        load(self._address, self._latest)
        if self._flipped:
            self._change_inline(*reversed(self._flipped))

    def _flip(self, dice: random.Random) -> str:
        """In the bytes of an inline object. Keys and other columns are protected by InnoDB's page checksums only."""
        with mysql.cursor(self._address) as cursor:
            cursor.execute("SELECT inline FROM content WHERE LENGTH(inline) > 0 ORDER BY ref_id")
            right = bytes(dice.choice(cursor.fetchall())[0])
        wrong = bytearray(right)
        wrong[dice.randrange(len(wrong))] ^= 1 << dice.randrange(8)
        self._flipped = right, bytes(wrong)
        self._change_inline(*self._flipped)
        return "of an inline object"

    def _change_inline(self, old: bytes, new: bytes) -> None:
        with mysql.cursor(self._address) as cursor:
            cursor.execute(
                f"UPDATE content SET inline = {mysql_dialect.literal(new)} WHERE inline = {mysql_dialect.literal(old)}"
            )
