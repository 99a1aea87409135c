"""The files that the shared settings of `zapfs node` name. Functions raise OSError."""

import json
from pathlib import Path
from typing import Any, Final

from app.core.cluster.shared_settings import SettingValues
from app.runtime.durable_files import make_directory, write_durably
from app.runtime.presence import exists

FILE_MARK: Final = "@shared/"
"""In a value, it stands for the directory of the files, which differs between machines."""


def expanded(shared: SettingValues, files: Path) -> dict[str, Any]:
    """The values as a settings file has them, if the files are in this directory."""
    directory = json.dumps(f"{files}/")[1:-1]
    with_files = {file.rpartition("-")[0] for file in shared.files}
    return {
        name: json.loads(text.replace(FILE_MARK, directory) if name in with_files else text)
        for name, text in shared.values.items()
    }


def write_files(shared: SettingValues, directory: Path) -> None:
    if shared.files:
        make_directory(directory, 0o700)
    for name, content in shared.files.items():
        path = directory / Path(name).name
        if not exists(path) or path.read_bytes() != content:
            write_durably(path, content)


def export(shared: SettingValues, directory: Path) -> Path:
    """Write a settings file, and the files that it names, into a directory. Returns that file."""
    make_directory(directory, 0o700)
    write_files(shared, directory)
    values = expanded(shared, directory)
    file = directory / "settings.toml"
    lines = (f"{name} = {json.dumps(value, ensure_ascii=False)}\n" for name, value in values.items())
    write_durably(file, "".join(lines).encode())
    return file
