"""The files with which containers start the database never convert or replace a single server's data by themselves."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from app.adapters.galera.directory import MemberDirectory
from app.cli.serve.database_member import claim_directory
from app.core.database_members import Data
from deploy.docker import start_database
from deploy.docker.start_database import Refused, prepare
from tests.support.server import ROOT

SINGLE = {
    "ibdata1": "a",
    "ib_logfile0": "b",
    "mysql/user.frm": "c",
    "zapfs/t.ibd": "d",
    "mariadb_upgrade_info": "11.8.2-MariaDB",
}


def files(directory: Path) -> dict[str, str]:
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def volume(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(start_database, "_installed_version", lambda: "11.8")
    for name, text in SINGLE.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def test_volume_of_a_single_server_is_refused_without_consent(volume: Path):
    with pytest.raises(Refused, match="single MariaDB server"):
        prepare(volume, may_convert=False)
    assert files(volume) == SINGLE


def test_supervisor_accepts_a_converted_volume(volume: Path):
    prepare(volume, may_convert=True)
    directory = MemberDirectory(volume / "member", volume / "member/mysql")
    for _ in range(2):
        os.close(claim_directory(directory))
    assert directory.examine()[0] is Data.SINGLE
    assert files(directory.data) == SINGLE


def test_conversion_to_another_mariadb_version_is_refused(volume: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(start_database, "_installed_version", lambda: "10.11")
    with pytest.raises(Refused, match=r"BASE=docker.io/library/mariadb:11\.8"):
        prepare(volume, may_convert=True)
    assert files(volume) == SINGLE


def test_volume_that_a_server_has_locked_is_refused(volume: Path):
    program = "import fcntl, sys; fcntl.lockf(f := open(sys.argv[1], 'r+'), 2); print(flush=True); sys.stdin.read()"
    command = [sys.executable, "-S", "-c", program, volume / "ibdata1"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        server.stdout.readline()
        with pytest.raises(Refused, match="still using"):
            prepare(volume, may_convert=True)
    assert files(volume) == SINGLE


def test_damaged_single_server_is_not_taken_for_an_empty_volume(volume: Path):
    (volume / "ibdata1").unlink()
    with pytest.raises(Refused, match="without ibdata1"):
        prepare(volume, may_convert=True)


@pytest.mark.parametrize("renames", range(len(SINGLE) + 1))
def test_interrupted_conversion_is_resumed_with_every_file(volume: Path, monkeypatch: pytest.MonkeyPatch, renames: int):
    rename, allowed = Path.rename, iter(range(renames))

    def interrupted(source: Path, target: Path) -> Path:
        if next(allowed, None) is None:
            raise InterruptedError
        return rename(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", interrupted)
        with pytest.raises(InterruptedError):
            prepare(volume, may_convert=True)
    assert not (volume / "member/mysql").exists()
    prepare(volume, may_convert=True)
    prepare(volume, may_convert=False)
    assert files(volume) == {f"member/mysql/{name}": text for name, text in SINGLE.items()}
    assert (volume / "ibdata1").is_dir()


def test_only_a_new_compose_project_gets_members_and_tls(tmp_path: Path):
    script = shutil.copy(ROOT / "deploy/docker/make-secrets", tmp_path)
    subprocess.run([script], check=True, capture_output=True)
    assert (tmp_path / ".env").read_text().split() == ["DATABASE=replicated", "ZAPFS_NODE_TLS=require"]
    (tmp_path / ".env").unlink()
    before = files(tmp_path)
    subprocess.run([script], check=True, capture_output=True)
    assert files(tmp_path) == before
