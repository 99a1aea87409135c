"""Unpacks archives of the suite's own on every Python that ZapFS runs on."""

import tarfile
from pathlib import Path


def unpack_archive(archive: tarfile.TarFile, directory: Path) -> None:
    """Put all files into the directory. Python 3.11.2, which is Debian's, has no filters yet."""
    if hasattr(tarfile, "data_filter"):
        archive.extractall(directory, filter="data")
    else:
        archive.extractall(directory)
