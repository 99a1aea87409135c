"""Starts a database member once, with an empty database that is then deleted. `init` and `join` require that."""

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from app.adapters.galera import programs
from app.adapters.galera.configuration import LocalAccess, MemberOptions
from app.adapters.galera.server import GaleraPosition, MemberServer
from app.adapters.node_tls import create_identity
from app.config.settings import Settings
from app.core.cluster.machines import DATABASE_PORT
from app.core.database_members import MemberLineage
from app.core.errors import StoreError, Unavailable
from app.core.limits import MIB
from app.runtime.presence import exists

DIRECTORY: Final = "database.trial"
"""In the node's directory, beside that of the member, so that the same mounts and AppArmor rules apply."""
_SECONDS_MAX: Final = 180.0
_POLL_SECONDS: Final = 0.1
_MEMORY_BYTES: Final = 32 * MIB
_PROFILE: Final = Path("/etc/apparmor.d/mariadbd")
_RULES: Final = Path("/etc/apparmor.d/local/mariadbd")
_APPARMOR_ENABLED: Final = Path("/sys/module/apparmor/parameters/enabled")


def trial_problems(settings: Settings, address: str) -> Iterator[str]:
    """Why MariaDB and Galera do not start. `database_options` is not applied, because it can name real files."""
    host = f"[{address}]" if ":" in address else address
    name = f"{host}:{DATABASE_PORT}"
    options = MemberOptions(name, (name,), host, _MEMORY_BYTES, os.urandom(16).hex(), "")
    try:
        with _scratch_directory(settings.data_dir / DIRECTORY) as root:
            _run_server(options, root)
    except (StoreError, OSError) as error:
        yield f"MariaDB does not start on this machine: {str(error).rstrip('.')}. {_next_step(settings)}"


def _run_server(options: MemberOptions, root: Path) -> None:
    """Raises StoreError, OSError."""
    with tempfile.TemporaryDirectory(prefix="zapfs-") as short, Path(short, "log").open("wb") as log:
        local = LocalAccess(
            root, root / "mysql", Path(short, "socket"), programs.require_galera(), os.urandom(16).hex()
        )
        extra = root / "trial.cnf"
        extra.write_text(f'[mysqld]\ntmpdir = "{short}"\n')  # see install_database
        server = MemberServer(replace(options, extra=extra), local, create_identity(os.urandom(32), "database"))
        programs.install_database(local.data, "--innodb-log-file-size=16M")
        server.configure(MemberLineage(branch="trial"))
        deadline = time.monotonic() + _SECONDS_MAX
        try:
            server.start(GaleraPosition(), bootstrap=True, output=log.fileno())
            while not ((status := server.status()) and status.is_caught_up):
                if server.exit_code() is not None:
                    raise Unavailable(programs.first_error(Path(log.name).read_text(errors="replace")))
                if time.monotonic() > deadline:
                    raise Unavailable(f"it was not ready within {_SECONDS_MAX:.0f} s")
                time.sleep(_POLL_SECONDS)
        finally:
            server.kill()


@contextmanager
def _scratch_directory(path: Path) -> Iterator[Path]:
    """Afterwards, the parents that it needed are removed too."""
    if exists(path):  # of a command that was killed
        shutil.rmtree(path)
    created = [parent for parent in path.parents if not exists(parent)]
    path.mkdir(parents=True)
    try:
        yield path
    finally:
        shutil.rmtree(path)
        for parent in created:
            parent.rmdir()


def _next_step(settings: Settings) -> str:
    step = "Check the installation of MariaDB, the free memory and the free disk space"
    if not (exists(_PROFILE) and exists(_APPARMOR_ENABLED) and _APPARMOR_ENABLED.read_text().startswith("Y")):
        return step
    rule = f'owner "{settings.data_dir}/database{{,.trial}}/{{,**}}" rwk,'
    return (
        f"{step}. AppArmor may confine MariaDB here. If `journalctl -k --grep apparmor` shows denials, run "
        f"`echo '{rule}' >> {_RULES} && apparmor_parser --replace {_PROFILE}`"
    )
