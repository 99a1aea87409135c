"""The address that `zapfs admin` chooses for a data directory. No request is sent."""

import json
import os
from types import SimpleNamespace

import pytest

from app.cli.admin import client
from app.cli.command import build_parser
from app.config.settings import resolve_settings
from app.operations.node.data_dir import MARKER, take_lock

RECORDED = "http://127.0.0.1:18061"
ROOT_KEYS = {"ZAPFS_ROOT_ACCESS_KEY": "root-user", "ZAPFS_ROOT_SECRET_KEY": "root-secret-0123456789abcdef01234"}


@pytest.fixture
def directory(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("ZAPFS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(client, "AdminClient", lambda url, *_: SimpleNamespace(url=url))
    monkeypatch.setattr(client, "_root_credentials", lambda *_: client.AdminCredentials("stored", "secret"))
    monkeypatch.chdir(tmp_path)
    root = tmp_path / "server"
    (root / "run").mkdir(parents=True)
    (root / MARKER).touch()
    (root / "run/server.json").write_text(json.dumps({"endpoint": RECORDED}))
    return root


@pytest.fixture
def running(directory):
    lock = take_lock(directory)
    yield directory
    os.close(lock)


def address(monkeypatch, variables, directory=None):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    words = ["admin", "user", "list", *(["--data-dir", str(directory)] if directory else [])]
    settings = {name: value for name, value in variables.items() if name not in ("ZAPFS_TOKEN", "ZAPFS_ENDPOINT")}
    flags = {"data_dir": str(directory)} if directory else {}
    return client.connect(build_parser().parse_args(words), resolve_settings(flags, settings)).url


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, RECORDED),
        (ROOT_KEYS, RECORDED),
        ({"ZAPFS_TOKEN": "any"}, RECORDED),
        (ROOT_KEYS | {"ZAPFS_ENDPOINT": "http://127.0.0.1:18062"}, "http://127.0.0.1:18062"),
        (ROOT_KEYS | {"ZAPFS_ADMIN_BIND": "127.0.0.1:18063"}, "http://127.0.0.1:18063"),
    ],
)
def test_recorded_address_is_used_unless_another_is_given(running, monkeypatch, variables, expected):
    assert address(monkeypatch, variables, running) == expected


def test_data_directory_can_be_named_by_its_variable(running, monkeypatch):
    assert address(monkeypatch, ROOT_KEYS | {"ZAPFS_DATA_DIR": str(running)}) == RECORDED


@pytest.mark.parametrize("variables", [{}, ROOT_KEYS])
def test_directory_without_a_running_server_yields_no_address(directory, monkeypatch, variables):
    os.close(take_lock(directory))
    with pytest.raises(client.Absent, match="not running"):
        address(monkeypatch, variables, directory)
    (directory / "run/server.json").unlink()
    with pytest.raises(client.Absent, match="not running"):
        address(monkeypatch, variables, directory)


def test_server_of_an_earlier_release_that_records_no_address_has_the_default_one(running, monkeypatch):
    (running / "run/server.json").unlink()
    assert address(monkeypatch, {}, running) == "http://127.0.0.1:8060"
