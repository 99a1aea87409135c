"""Gives up root in the image for MinIO's users. Only ZapFS's own directories change their owner."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from app.config.settings import SETTINGS, Settings
from app.runtime.durable_files import make_directory, sync_entry
from app.runtime.minio_drives import HIDDEN, MINIO_SYSTEM
from app.runtime.presence import exists, is_dir
from app.runtime.process import become_user

_IMAGE_USER: Final = (10001, 10001)
_ROOT: Final = (0, 0)
_PRIVILEGED_PORTS: Final = range(1, 1024)
_ALL: Final = os.R_OK | os.W_OK | os.X_OK


def drop_privileges(settings: Settings) -> str:
    """Continue as the owner of the installation, or of a new volume, or as the image's user. Returns the reason if
    the server remains root, else "". Raises OSError."""
    own = [settings.data_dir, *map(Path, settings.devices)]
    existing = list(filter(exists, own))
    if os.path.lexists(settings.data_dir.parent / MINIO_SYSTEM):
        return "the volume has MinIO's files"
    if not existing and not (settings.initialize and settings.data_dir.name in (HIDDEN, "zapfs-server")):
        return f"{settings.data_dir} does not exist"
    for directory in () if existing else own:
        make_directory(directory.parent, parents=True)
    status = (existing[0] if existing else settings.data_dir.parent).stat()
    if existing and status.st_uid == 0:
        return f"{existing[0]} belongs to root"
    user = (status.st_uid, status.st_gid or status.st_uid) if status.st_uid else _IMAGE_USER
    needs = [*map(_need, own if existing else ()), *((one.parent, os.R_OK | os.X_OK) for one in own)]
    if reason := _obstacle(settings, user, [*needs, *_named_files(settings)]):
        for directory in existing:  # otherwise a later start would give up root, and find files of root
            _give(directory, _ROOT)
        return reason
    for directory in () if existing else own:
        directory.mkdir(0o700)
        sync_entry(directory)
        if not _give(directory, user):
            return f"the owner of {directory} cannot be changed"
    become_user(*user)
    return ""


def _give(directory: Path, user: tuple[int, int]) -> bool:
    try:
        os.chown(directory, *user, follow_symlinks=False)
    except OSError:  # a container without CAP_CHOWN, or a file system without owners
        return False
    return directory.stat().st_uid == user[0]


def _need(path: Path) -> tuple[Path, int]:
    """The access that the server needs to use or create a path."""
    nearest = next(filter(os.path.exists, (path, *path.parents)))
    return nearest, _ALL if is_dir(nearest) else os.R_OK


def _named_files(settings: Settings) -> Iterator[tuple[Path, int]]:
    for name, value in settings.plain().items():
        if name not in ("data_dir", "devices", "raft_dir") and not SETTINGS[name].metadata["secret"]:
            for text in map(str, value if isinstance(value, list) else [value]):
                words = [text] if text.startswith("/") else text.replace("=", " ").replace("&", " ").split()
                yield from (_need(Path(word)) for word in words if word.startswith("/"))
    if settings.audit_file and exists(settings.audit_file):
        yield settings.audit_file, os.W_OK


def _obstacle(settings: Settings, user: tuple[int, int], needs: Sequence[tuple[Path, int]]) -> str:
    """Why the server could not work as this user. A child process tries it, because the change is final."""
    if any(bind.port in _PRIVILEGED_PORTS for bind in (settings.s3_bind, settings.admin_bind)):
        return "it listens on a port below 1024"
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        try:
            become_user(*user)
            os.write(writer, next((bytes(path) for path, mode in needs if not os.access(path, mode)), b""))
            os._exit(0)
        finally:
            os._exit(1)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        denied = os.fsdecode(pipe.read())
    if os.waitpid(child, 0)[1]:
        return "the container may not change its user"
    return f"user {user[0]} cannot use {denied}" if denied else ""
