"""Files of which it is unknown whether they exist, as on a disk that has failed."""

import builtins
import errno
import io
import os
from pathlib import Path

import pytest


def fail_lookups(monkeypatch: pytest.MonkeyPatch, failed: Path | str) -> None:
    """Makes `os.stat` and `os.lstat` raise EIO for the paths that begin with `failed`."""
    for name in ("stat", "lstat"):
        monkeypatch.setattr(os, name, _failing(getattr(os, name), failed))


def fail_files(monkeypatch: pytest.MonkeyPatch, failed: Path | str) -> None:
    """Also, these paths can be neither opened nor listed, except by SQLite."""
    fail_lookups(monkeypatch, failed)
    for module, name in ((os, "open"), (os, "listdir"), (os, "scandir"), (io, "open"), (builtins, "open")):
        monkeypatch.setattr(module, name, _failing(getattr(module, name), failed))


def _failing(function, failed: Path | str):
    def call(path=".", *arguments, **options):
        if str(path).startswith(str(failed)):
            raise OSError(errno.EIO, "Input/output error", str(path))
        return function(path, *arguments, **options)

    return call
