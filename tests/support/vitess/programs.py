"""The programs of a Vitess cluster: etcd and MySQL from conda-forge, and Vitess built from its Go module."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path

from tests.support.fetched import fetch_from_conda_forge, fetched_once

VITESS_VERSION = "24.0.4"
MYSQL_OPTIONS = ("--innodb-redo-log-capacity=32M", *(["--user=root"] if os.geteuid() == 0 else []))
_MODULE = "vitess.io/vitess@v0.24.4"
_PROGRAMS = ("vtgate", "vttablet", "vtctld", "vtctldclient")
_UNUSED_PLUGINS = ("azblob", "ceph", "gcs", "s3", "ldap", "vault", "opentracing", "opentsdb", "statsd")


def etcd() -> Path:
    return fetch_from_conda_forge("etcd ==3.4.16") / "bin" / "etcd"


def mysqld() -> Path:
    return fetch_from_conda_forge("mysql-server ==8.4.2") / "bin" / "mysqld"


@cache
def vitess() -> Path:
    """The directory with Vitess's programs in `bin` and its MySQL configuration in `config`."""
    with fetched_once(f"vitess-{VITESS_VERSION}") as (place, complete):
        if not complete:
            _build(place)
    return place


@cache
def empty_data_directory() -> Path:
    """A MySQL data directory with Vitess's accounts. Copying it is much faster than initializing another."""
    script = (vitess() / "config" / "init_db.sql").read_text()
    program = mysqld()
    with fetched_once(f"vitess-{VITESS_VERSION}-data") as (place, complete):
        data = place / "data"
        if not complete:
            shutil.rmtree(data, ignore_errors=True)
            accounts = re.findall(r"^(?:CREATE USER|GRANT) [^;]+;", script, re.MULTILINE)
            (place / "accounts.sql").write_text("".join(" ".join(account.split()) + "\n" for account in accounts))
            options = [f"--datadir={data}", f"--init-file={place / 'accounts.sql'}", *MYSQL_OPTIONS]
            _run([str(program), "--no-defaults", "--initialize-insecure", *options], place)
            (data / "auto.cnf").unlink()  # each server needs its own UUID
    return data


def _build(place: Path) -> None:
    """Omits inlining and the plugins for other services, to save time. It still takes five minutes of CPU."""
    assert shutil.which("go"), "go is not in PATH: install Go to build Vitess"
    with tempfile.TemporaryDirectory(prefix="zapfs-vitess-") as directory:
        source = Path(directory, "source")
        module = json.loads(_go(Path(directory), "mod", "download", "-json", _MODULE))
        subprocess.run(["cp", "--recursive", "--no-preserve=mode", module["Dir"], source], check=True)
        for plugin in source.glob("go/cmd/*/cli/plugin_*.go"):
            if any(name in plugin.name for name in _UNUSED_PLUGINS):
                plugin.unlink()
        packages = [f"./go/cmd/{name}" for name in _PROGRAMS]
        _go(
            source,
            "build",
            "-trimpath",
            "-gcflags=all=-dwarf=false -l",
            "-ldflags=-s -w",
            f"-o={place}/bin/",
            *packages,
        )
        shutil.copytree(source / "config", place / "config", dirs_exist_ok=True)


def _go(directory: Path, *arguments: str) -> str:
    return _run(["env", "CGO_ENABLED=0", "GOGC=400", "go", *arguments], directory)


def _run(command: list[str], directory: Path) -> str:
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
