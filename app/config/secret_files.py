"""Reads secrets that are given in files: by a setting NAME_file, or as systemd credentials.

A file named by a setting must be readable by its owner only, or by a group if that is how it is provided.
Errors never quote what a file holds.
"""

import os
import stat
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from app.config import values as form
from app.core.limits import SECRET_FILE_BYTES_MAX
from app.core.typed_text import decode_text, parse_secret
from app.runtime.presence import exists

FILE_SUFFIX: Final = "_file"
CREDENTIALS_VARIABLE: Final = "CREDENTIALS_DIRECTORY"
_PASSWORDS: Final = frozenset({"ldap_bind_password"})  # chosen elsewhere, so they may begin or end with a space

SettingsLayer = dict[str, tuple[str, object]]
"""Setting name -> where the value came from, the value."""


def read_secret_files(layer: SettingsLayer, secrets: Iterable[str], mistakes: list[str]) -> SettingsLayer:
    """The layer with the content of each NAME_file as the value of NAME. Giving both is a mistake."""
    found = dict(layer)
    for name in secrets:
        if name + FILE_SUFFIX not in found:
            continue
        source, path = found.pop(name + FILE_SUFFIX)
        if name in found:
            mistakes.append(f"{source}: {found[name][0]} is also set; remove one of them")
            continue
        try:
            found[name] = source, read_secret_file(form.path(str(path)), private=True, name=name)
        except FileNotFoundError:
            mistakes.append(f"{source}: {path} does not exist")
        except ValueError as error:
            mistakes.append(f"{source}: {error}")
    return found


def read_systemd_credentials(environ: Mapping[str, str], secrets: Iterable[str], mistakes: list[str]) -> SettingsLayer:
    """Secrets that systemd passes on (LoadCredential=NAME:PATH). An empty one counts as not given, so
    that a unit can name optional ones."""
    directory = environ.get(CREDENTIALS_VARIABLE)
    layer: SettingsLayer = {}
    for name in secrets if directory else ():
        path = Path(str(directory)) / name
        if exists(path):
            try:
                secret = read_secret_file(path, private=False, name=name)
                if secret:
                    layer[name] = f"credential {name}", secret
            except ValueError as error:
                mistakes.append(f"credential {name}: {error}")
    return layer


def read_secret_file(path: Path, *, private: bool, name: str = "") -> str:
    """The text of a file without the white space around it. `private`: refuse a file that others than its owner can
    read. `name`: of the setting. Raises FileNotFoundError, and ValueError for every other reason."""
    try:
        with path.open("rb") as file:
            status = os.fstat(file.fileno())
            if not stat.S_ISREG(status.st_mode):
                raise ValueError(f"{path} is not a file")
            if private and status.st_mode & (0o027 if _is_provided(file.fileno(), status) else 0o077):
                other = f". If its file system ignores modes, set ZAPFS_{name.upper()} instead" if name else ""
                raise ValueError(
                    f"{path} can be read by other users; run chmod 600 on it, and change the secret{other}"
                )
            content = file.read(SECRET_FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise ValueError(f"{path}: {error.strerror}") from None
    if len(content) > SECRET_FILE_BYTES_MAX:
        raise ValueError(f"{path} is larger than {SECRET_FILE_BYTES_MAX} bytes")
    try:
        secret = decode_text(content).rstrip("\r\n") if name in _PASSWORDS else parse_secret(content)
    except ValueError as error:
        raise ValueError(f"{path} {error}") from None
    if not secret.isascii():
        raise ValueError(f"{path} is not ASCII text")
    return secret


def _is_provided(fd: int, status: os.stat_result) -> bool:
    """Whether the file is another user's or mounted read-only, as a Kubernetes Secret is. Its group's permission to
    read is then the means of access, and this process could not change it."""
    return status.st_uid != os.geteuid() or bool(os.fstatvfs(fd).f_flag & os.ST_RDONLY)


def remove_group_access(path: Path) -> None:
    """Make a secret that ZapFS generated private again: Kubernetes adds the group's permissions to every file of a
    volume when it mounts it (fsGroup). A file that other users can read stays as it is, to be refused."""
    with suppress(OSError):  # reading the secret reports a file that is missing or not private
        mode = stat.S_IMODE(path.stat().st_mode)
        if mode & 0o070 and not mode & 0o007:
            path.chmod(mode & 0o700)
