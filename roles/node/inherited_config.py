"""Passes settings and secrets from the front process to the processes it starts.

They are in an anonymous file in memory whose descriptor the children inherit. A command line or environment could be
read by other processes.
"""

import base64
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from app.config.settings import Settings
from app.core.errors import Unavailable
from app.core.limits import COMMITTER_WORKERS_MIN
from app.operations.node.data_dir import why_lost
from app.runtime.durable_files import write_whole
from app.runtime.memory_file import create_memory_file

DESCRIPTOR_VARIABLE = "_ZAPFS_HANDOVER"
SERVER_S3 = "data"
MANAGER = "manager"
GATEWAY = "metadata"
GATEWAY_AGENT = "metadata-keeper"
FILE_HOST = "file"
FILE_HOST_AGENT = "file-keeper"
MANAGER_CORE = "manager-core"
MANAGER_ADMIN = "manager-admin"
COPY_KEEPER = "copy-keeper"
COMMITTER = "committer"
GATEWAY_COMMITTER = "metadata-committer"
BUILDERS: Final[Mapping[str, str]] = {
    SERVER_S3: "roles.s3",
    MANAGER: "roles.server_agent",
    GATEWAY: "roles.metadata",
    GATEWAY_AGENT: "roles.metadata_agent",
    FILE_HOST: "roles.file",
    FILE_HOST_AGENT: "roles.file_agent",
    MANAGER_ADMIN: "roles.manager_admin",
}
"""Role -> the module whose `build` makes the application of its workers."""
PROGRAMS: Final[Mapping[str, str]] = {
    MANAGER_CORE: "roles.manager_core",
    COPY_KEEPER: "roles.copy_keeper",
    COMMITTER: "roles.committer",
    GATEWAY_COMMITTER: "roles.gateway_committer",
}
"""Role -> its main module, for the roles that gunicorn does not run."""
MULTI_WORKER_ROLES: Final = frozenset({SERVER_S3, GATEWAY, FILE_HOST})
"""Roles with `workers` processes; the others have one."""
GUNICORN_MODULES: Final = (
    "app.runtime.http1.worker",
    "app.runtime.installation",
    "gunicorn.app.wsgiapp",
    "gunicorn.glogging",
    "concurrent.futures",
    "encodings.idna",
    "gevent.events",
    "gevent.local",
    "gevent.select",
    "gevent.selectors",
    "gevent.signal",
    "gevent.subprocess",
    "gevent.thread",
    "gevent.time",
    "gevent.util",
)
"""What every gunicorn master or its workers load. gevent would import most of these in each worker."""
_BYTES_MAX = 1 << 20


@dataclass(frozen=True, slots=True)
class InheritedConfig:
    """The configuration of one child process.

    - `role`: a key of BUILDERS or PROGRAMS.
    - `master_keys`: the first encrypts, all decrypt; a file host has none.
    - `listener`: descriptor of the listening socket; for the committer, of the socket for its heartbeats.
    - `parent`: process id of the front process.
    - `s3_port`, `admin_port`: the ports in use, also if the setting was 0. On a gateway or file host: the ports of its
      workers and of its agent process.
    - `lock`: descriptor of the data directory's lock, -1 for none.
    """

    role: str
    settings: Settings
    master_keys: tuple[bytes, ...] = field(repr=False)
    listener: int
    parent: int
    s3_port: int
    admin_port: int
    lock: int = -1


def has_committer(settings: Settings) -> bool:
    """Whether `zapfs server` runs a committer with these settings."""
    return not settings.metadata_url and settings.workers >= COMMITTER_WORKERS_MIN


def has_gateway_committer(settings: Settings) -> bool:
    """Whether a gateway runs a committer with these settings."""
    return bool(settings.node_dir and settings.metadata_url) and settings.workers > 1


def modules_of(role: str) -> tuple[str, ...]:
    """The modules that the process of a role can import before it has its configuration."""
    if role in PROGRAMS:
        return (PROGRAMS[role],)
    return (BUILDERS[role], *GUNICORN_MODULES) if role in MULTI_WORKER_ROLES else GUNICORN_MODULES


def write(config: InheritedConfig) -> int:
    """Returns a descriptor for the child to inherit; DESCRIPTOR_VARIABLE in its environment must name it."""
    plain = {
        "role": config.role,
        "settings": config.settings.plain(),
        "master_keys": [base64.b64encode(key).decode() for key in config.master_keys],
        "listener": config.listener,
        "parent": config.parent,
        "s3_port": config.s3_port,
        "admin_port": config.admin_port,
        "lock": config.lock,
    }
    fd = create_memory_file("zapfs-handover")
    write_whole(fd, json.dumps(plain).encode())
    return fd


def read() -> InheritedConfig:
    """The configuration of this process; can be read repeatedly. Raises Unavailable if `zapfs` did not start it."""
    try:
        plain = json.loads(os.pread(int(os.environ[DESCRIPTOR_VARIABLE]), _BYTES_MAX, 0))
    except (KeyError, ValueError, OSError) as error:
        raise Unavailable("this process has no configuration: start it with the `zapfs` command") from error
    return InheritedConfig(
        role=plain["role"],
        settings=Settings.from_plain(plain["settings"]),
        master_keys=tuple(base64.b64decode(key) for key in plain["master_keys"]),
        listener=plain["listener"],
        parent=plain["parent"],
        s3_port=plain["s3_port"],
        admin_port=plain["admin_port"],
        lock=plain["lock"],
    )


def change_working_directory(config: InheritedConfig) -> InheritedConfig:
    """Make the data directory this process's working directory, and `data_dir` relative to it: files stay in the
    directory that was locked even if another one takes its path. Raises Unavailable when it is gone already."""
    try:
        os.chdir(config.settings.data_dir)
    except OSError as error:
        raise Unavailable(f"data directory {config.settings.data_dir}: {error.strerror}") from error
    reason = why_lost(Path(), config.lock) if config.lock >= 0 else ""
    if reason:
        raise Unavailable(reason)
    return replace(config, settings=replace(config.settings, data_dir=Path()))
