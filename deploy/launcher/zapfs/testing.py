"""pytest fixtures with a real ZapFS server. Enable them with `pytest_plugins = ["zapfs.testing"]`."""

import os
import secrets
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Final, NamedTuple

import boto3
import botocore.session
import pytest
from botocore.config import Config

_HOST: Final = "127.0.0.1"
_SECONDS_MAX: Final = 120
# Only what Python needs to start. Other variables configure the project, or a real installation, but the server and its
# libraries would obey them too: LOG_LEVEL, GUNICORN_CMD_ARGS, PYTHONWARNINGS and many more.
_INHERITED: Final = (
    *("PATH", "HOME", "TMPDIR", "TZ", "LANG", "LC_ALL", "LC_CTYPE", "LD_LIBRARY_PATH"),
    *("PYTHONPATH", "PYTHONHOME", "PYTHONUSERBASE", "PYTHONNOUSERSITE"),
    *("PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX"),
)
# pytest runs no teardown when it is killed or times out, so the server must end by itself.
_START: Final = """
import sys, zapfs
sys.path.insert(0, str(zapfs.ROOT))
from app.runtime.process import die_with_parent
die_with_parent(int(sys.argv.pop(1)))
sys.exit(zapfs.main())
"""
# botocore's settings, each as: name in the configuration file, environment variable, default, conversion.
_NO_PROFILE: Final = {
    "profile": (None, None, None, None),
    "config_file": (None, None, os.devnull, None),
    "credentials_file": (None, None, os.devnull, None),
}


class S3Server(NamedTuple):
    """The addresses and root credentials of the server."""

    endpoint_url: str
    admin_url: str
    access_key: str
    secret_key: str

    def client(self, service: str = "s3") -> Any:
        """A boto3 client for `s3`, `iam` or `sts`. It ignores the user's AWS profiles and proxies."""
        core = botocore.session.Session(_NO_PROFILE)
        session = boto3.Session(self.access_key, self.secret_key, region_name="us-east-1", botocore_session=core)
        config = Config(proxies={}, use_fips_endpoint=False, use_dualstack_endpoint=False)
        return session.client(service, endpoint_url=self.endpoint_url, config=config)


@pytest.fixture(scope="session")
def zapfs_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    """One server for the test session, on free ports and with random credentials."""
    with _reserved_address() as s3, _reserved_address() as admin:
        yield from _serve(tmp_path_factory.mktemp("zapfs"), s3, admin)


@contextmanager
def _reserved_address() -> Iterator[str]:
    """The server can listen on this port, but the kernel does not assign it to another process, such as xdist's."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((_HOST, 0))
        yield f"{_HOST}:{holder.getsockname()[1]}"


def _serve(root: Path, s3: str, admin: str) -> Iterator[S3Server]:
    server = S3Server(f"http://{s3}", f"http://{admin}", secrets.token_hex(10).upper(), secrets.token_hex(20))
    environment = {name: os.environ[name] for name in _INHERITED if name in os.environ}
    environment |= {"ZAPFS_ROOT_ACCESS_KEY": server.access_key, "ZAPFS_ROOT_SECRET_KEY": server.secret_key}
    options = ["--data-dir", str(root / "data"), "--s3-bind", s3, "--admin-bind", admin, "--workers", "1"]
    command = [sys.executable, "-c", _START, str(os.getpid()), "server", *options]
    with (root / "server.log").open("wb") as log:
        process = subprocess.Popen(command, cwd=root, env=environment, stdout=log, stderr=log, process_group=0)  # noqa: S603
    try:
        deadline = time.monotonic() + _SECONDS_MAX
        while not _is_ready(admin):
            if process.poll() is not None or time.monotonic() > deadline:
                pytest.fail(f"ZapFS did not start:\n{(root / 'server.log').read_text()[-4000:]}", pytrace=False)
            time.sleep(0.05)
        yield server
    finally:
        process.terminate()
        try:
            process.wait(_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise


@pytest.fixture
def zapfs_s3(zapfs_server: S3Server) -> Iterator[Any]:
    """A boto3 S3 client with root credentials."""
    with closing(zapfs_server.client()) as client:
        yield client


@pytest.fixture
def zapfs_bucket(zapfs_s3: Any) -> str:
    """The name of a new, empty bucket."""
    name = f"test-{secrets.token_hex(8)}"
    zapfs_s3.create_bucket(Bucket=name)
    return name


def _is_ready(address: str) -> bool:
    with suppress(OSError, HTTPException), closing(HTTPConnection(address, timeout=5)) as connection:
        connection.request("GET", "/ready")
        return connection.getresponse().status == 200
    return False
