"""The fixtures of `zapfs.testing` in another project. test_installing.py runs the manual's example."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from zapfs.testing import S3Server

from tests.support.server import clean_environment
from tests.support.waiting import eventually

KILLED = """
import os, signal

def test_pytest_is_killed_during_a_test(zapfs_bucket):
    os.kill(os.getpid(), signal.SIGKILL)
"""

FAILING_START = """
import socket, subprocess, pytest

def start(command, original=subprocess.Popen, **options):
    for flag in ("--s3-bind", "--admin-bind"):
        host, port = command[command.index(flag) + 1].split(":")
        with socket.socket() as other, pytest.raises(OSError):
            other.bind((host, int(port)))
    return original([*command, "--workers", "many"], **options)

subprocess.Popen = start

def test_the_server_cannot_be_started(zapfs_server):
    pass
"""


def run_project(directory: Path, source: str, **variables: str) -> subprocess.CompletedProcess[str]:
    (directory / "test_project.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "-p", "zapfs.testing", "--basetemp", "temporary"]
    environment = clean_environment(PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", **variables)
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)


def processes_in(directory: Path) -> list[int]:
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or belongs to another user
            if (process / "cwd").readlink().is_relative_to(directory):
                found.append(int(process.name))
    return found


def test_the_server_ends_when_pytest_is_killed(tmp_path):
    done = run_project(tmp_path, KILLED)
    assert done.returncode == -signal.SIGKILL, done.stdout
    eventually(lambda: not processes_in(tmp_path))
    for pid in (left := processes_in(tmp_path)):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    assert not left


def test_ports_stay_reserved_during_the_start_and_a_failure_shows_the_log(tmp_path):
    output = run_project(tmp_path, FAILING_START).stdout
    assert "workers" in output.partition("\nZapFS did not start:\n")[2], output


def test_the_server_ignores_the_variables_of_the_project(tmp_path):
    variables = {
        "LOG_LEVEL": "verbose",
        "GUNICORN_CMD_ARGS": "--unknown",
        "WEB_CONCURRENCY": "auto",
        "GEVENT_LOOP": "x",
    }
    done = run_project(tmp_path, "def test_bucket_is_created(zapfs_bucket): pass", **variables)
    assert done.returncode == 0, done.stdout


def test_the_client_ignores_the_aws_configuration_of_the_user(tmp_path, monkeypatch):
    (tmp_path / "config").write_text("[default]\ns3 =\n  use_accelerate_endpoint = true\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_PROFILE", "absent")
    monkeypatch.setenv("AWS_USE_FIPS_ENDPOINT", "true")
    monkeypatch.setenv("AWS_USE_DUALSTACK_ENDPOINT", "true")
    client = S3Server("http://127.0.0.1:1", "", "access", "secret").client()
    url = client.generate_presigned_url("get_object", {"Bucket": "bucket", "Key": "a"})
    assert url.startswith("http://127.0.0.1:1/bucket/a?")
