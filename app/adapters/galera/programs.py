"""Finds MariaDB's programs, and initializes a data directory. Manual: docs/reference/database.md."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final

from app.core.errors import Unavailable
from app.core.limits import MARIADB_VERSION_MIN
from app.core.mariadb_versions import series
from app.runtime.presence import exists

SERVER: Final = "mariadbd"
_INSTALL: Final = "mariadb-install-db"
_PRINT_DEFAULTS: Final = "my_print_defaults"
_PROVIDER_OPTIONS: Final = re.compile(r"^--(?:loose[-_])?wsrep[-_]provider[-_]options=(.*)$", re.MULTILINE)
_TRANSFER: Final = "wsrep_sst_mariabackup"
_GALERA_PACKAGE_SINCE: Final = (12, 3)  # the first version whose transfer scripts are a package of their own
_VERSION: Final = re.compile(r" Ver (\d+\.\d+\.\d+)")
_INSTALL_SECONDS_MAX: Final = 300
_PROVIDERS: Final = ("/usr/lib/galera", "/usr/lib64/galera-4", "/usr/lib64/galera", "/usr/lib/galera-4")
_MEMBER_PROGRAMS: Final = {
    SERVER: "mariadb-server",
    _INSTALL: "mariadb-server",
    _TRANSFER: "mariadb-server",
    _PRINT_DEFAULTS: "mariadb-client-core",
    "mariadb-backup": "mariadb-backup",
    "socat": "socat",
    "openssl": "openssl",
    "ss": "iproute2",
}


def search_path() -> str:
    """PATH, and the directories of server programs that an ordinary user's PATH lacks."""
    return f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/usr/local/sbin:/usr/local/bin"


def find_program(name: str) -> str:
    """The path of a program; "" if it is not installed."""
    return shutil.which(name, path=search_path()) or ""


def find_provider() -> Path | None:
    """Galera's library."""
    return next((path for folder in _PROVIDERS if exists(path := Path(folder, "libgalera_smm.so"))), None)


def has_mariadb() -> bool:
    """Whether a single server can run on this machine."""
    return all(find_program(name) for name in (_INSTALL, SERVER))


def require_galera() -> Path:
    """Galera's library. Raises Unavailable, naming the packages, unless a member can run on this machine."""
    missing = {package for name, package in _MEMBER_PROGRAMS.items() if not find_program(name)}
    if find_program(SERVER) and not find_program(_TRANSFER) and series(server_version()) >= _GALERA_PACKAGE_SINCE:
        missing = missing - {"mariadb-server"} | {"mariadb-server-galera"}
    provider = find_provider()
    if missing or provider is None:
        packages = " ".join(sorted(missing if provider else missing | {"galera-4"}))
        advice = f"Install the package zapfs-node, or without it, install: {packages}"
        raise Unavailable(f"a replicated database needs programs that are missing. {advice}")
    return provider


def installed_version() -> str:
    """As `server_version`, but "" if there is none. The server is executed only after its file has changed."""
    try:
        status = os.stat(find_program(SERVER))
        return _version_of_file(status.st_ino, status.st_mtime_ns)
    except (OSError, Unavailable):  # a package is being replaced; a start of the server reports a lasting failure
        return ""


@lru_cache(maxsize=1)
def _version_of_file(*_signature: int) -> str:
    return server_version()


def server_version() -> str:
    """The version of the installed server, such as 10.11.19. Raises Unavailable."""
    command = [find_program(SERVER), "--no-defaults", "--version"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 -- ours
    except OSError as error:
        raise Unavailable(f"{SERVER} cannot be run: {error.strerror}. Install MariaDB again") from error
    found = _VERSION.search(done.stdout)
    if found is None:
        raise Unavailable(f"{SERVER} cannot be run: {first_error(done.stderr or done.stdout)}. Install MariaDB again")
    return found[1]


def require_version() -> None:
    """Raises Unavailable unless the installed server runs, and gateways would accept its version."""
    version = series(server_version())
    if version < MARIADB_VERSION_MIN:
        installed, least = (".".join(map(str, each)) for each in (version, MARIADB_VERSION_MIN))
        raise Unavailable(f"MariaDB {installed} is installed, but {least} or newer is required. Upgrade it")


def user_options() -> Sequence[str]:
    """Without this option, a server started by root changes to another user, who cannot read its files."""
    return ["--user=root"] if os.geteuid() == 0 else []


def install_database(data: Path, *options: str) -> None:
    """Create MariaDB's system tables. Raises Unavailable, OSError."""
    command = [find_program(_INSTALL), "--no-defaults", f"--datadir={data}", *user_options(), "--skip-test-db"]
    try:
        # A starting server deletes all temporary tables in its tmpdir, also those of other servers.
        with tempfile.TemporaryDirectory(prefix="zapfs-") as temporary:
            command += [f"--tmpdir={temporary}", *options]
            done = subprocess.run(  # noqa: S603 -- found on this machine, with our own arguments
                command, capture_output=True, text=True, timeout=_INSTALL_SECONDS_MAX, check=False
            )
    except subprocess.TimeoutExpired as error:
        raise Unavailable(f"{_INSTALL} did not finish within {_INSTALL_SECONDS_MAX} s") from error
    if done.returncode != 0:
        raise Unavailable(f"{_INSTALL} failed: {first_error(done.stderr or done.stdout)}")


def provider_options(file: Path) -> dict[str, str]:
    """The wsrep_provider_options that the server would read from an options file. Raises Unavailable, OSError."""
    command = [find_program(_PRINT_DEFAULTS), f"--defaults-file={file}", "--mysqld"]
    environment = os.environ | {"PATH": search_path()}  # it asks the server for the names of its groups
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)  # noqa: S603 -- ours
    if done.returncode != 0:
        raise Unavailable(f"database_options: {file} cannot be parsed: {first_error(done.stderr or done.stdout)}")
    last = ["", *_PROVIDER_OPTIONS.findall(done.stdout)][-1]
    pairs = (option.partition("=") for option in last.split(";") if option.strip())
    return {name.strip(): value.strip() for name, _, value in pairs}


def check_options(file: Path) -> None:
    """Raises Unavailable if the server would reject an option in this file, and OSError. Opens no database."""
    with tempfile.TemporaryDirectory(prefix="zapfs-") as empty:
        options = (f"--defaults-file={file}", *user_options(), f"--datadir={empty}", "--skip-log-error")
        command = [find_program(SERVER), *options, "--help", "--verbose"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 -- ours
    if done.returncode != 0:
        raise Unavailable(f"database_options: MariaDB rejects {file}: {first_error(done.stderr)}")


def first_error(output: str) -> str:
    """The line of a program's output that most likely names the cause of its failure."""
    lines = output.strip().splitlines() or ["no output"]
    return next((line for line in lines if "ERROR" in line), lines[-1])
