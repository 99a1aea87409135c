"""The child process of file_process.py: serves the requests that arrive on the socket of its standard input.

A message is a line of JSON, `[value, length]`, followed by that many bytes. The value of a request is
`[operation, arguments]`; that of a response is `[name of the error or "", result or text of the error]`.
"""

import json
import os
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import IO, Any, Final

from app.backup.stores.files import DirectoryFiles, on_same_disk, prepare_directory
from app.core.errors import StoreError
from app.runtime.process import die_with_parent

_SCAN_ENTRIES: Final = 1_000


def message_head(value: Any, data: bytes) -> bytes:
    """What precedes `data` in a message."""
    return json.dumps([value, len(data)]).encode() + b"\n"


def read_message(stream: IO[bytes]) -> tuple[Any, bytes]:
    """Raises EOFError."""
    line = stream.readline()
    if not line.endswith(b"\n"):
        raise EOFError
    value, length = json.loads(line)
    data = stream.read(length)
    if len(data) < length:
        raise EOFError
    return value, data


class _Operations:
    """Those of ProcessFiles. `open` precedes all that access files."""

    def __init__(self) -> None:
        self._files: DirectoryFiles
        self._scans: list[Iterator[tuple[str, int]]] = []

    def ping(self) -> bool:
        return True

    def open(self, root: str, own: list[str], mount_points: list[str], create: bool, reserve_bytes: int) -> bool:
        exists = prepare_directory(Path(root), map(Path, own), map(Path, mount_points), create=create)
        if exists:
            self._files = DirectoryFiles(Path(root), lambda function, *arguments: function(*arguments), reserve_bytes)
        return exists

    def on_same_disk(self, own: list[str]) -> str:
        return on_same_disk(Path(self._files.name), map(Path, own))

    def read(self, path: str, start: int, length: int) -> bytes:
        return self._files.read(path, start, length)

    def write(self, path: str, data: bytes = b"") -> None:
        self._files.write(path, data)

    def remove(self, path: str) -> None:
        self._files.remove(path)

    def begin_scan(self, folder: str) -> int:
        self._scans.append(self._files.scan(folder))
        return len(self._scans) - 1

    def continue_scan(self, number: int) -> list[tuple[str, int]]:
        return list(islice(self._scans[number], _SCAN_ENTRIES))

    def remove_partial_files(self) -> None:
        self._files.remove_partial_files()


def main() -> None:
    """Returns when the parent closes the socket."""
    # Inherited descriptors would hold the server's locks and ports for as long as this process hangs.
    os.closerange(3, 1 + max(int(path.name) for path in Path("/proc/self/fd").iterdir()))
    die_with_parent(os.getppid())
    operations = _Operations()
    with open(0, "rb") as requests, open(0, "wb", closefd=False) as responses:
        while requests.peek(1):
            (name, arguments), data = read_message(requests)
            try:
                result = getattr(operations, name)(*arguments, *([data] if data else []))
                value, data = (["", None], result) if isinstance(result, bytes) else (["", result], b"")
            except StoreError as error:
                value, data = [type(error).__name__, str(error)], b""
            responses.writelines((message_head(value, data), data))
            responses.flush()


if __name__ == "__main__":
    main()
