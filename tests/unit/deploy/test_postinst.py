"""The package's copy of a release, from which the services run. tests/rollout installs the real package."""

import shutil
import subprocess

import pytest

from tests.support.server import ROOT

_FILES = ("bin/python3", "lib/python3/module.py", "share/zapfs/systemd/server.toml", "pyvenv.cfg")


@pytest.fixture
def copy(tmp_path):
    """Runs `copy_release` from tmp_path/payload to tmp_path/release, which it has already done once."""
    payload = tmp_path / "payload"
    for name in (*_FILES, "bin/zapfs"):
        (payload / name).parent.mkdir(parents=True, exist_ok=True)
        (payload / name).write_text(f"#!{payload}/bin/python3\n{name}")
    (payload / "bin/python").symlink_to("python3")
    script = (ROOT / "deploy/debian/zapfs.postinst").read_text()
    script += "\nsync() { :; }; payload=$2/payload; release=$2/release; copy_release"  # a sync could take long

    def run():
        subprocess.run(["sh", "-c", script, "postinst", "only-define", tmp_path], check=True)

    run()
    return run


def contents(root):
    return {path: (path.is_symlink(), path.read_text()) for path in root.rglob("*") if path.is_file()}


@pytest.mark.parametrize("name", [*_FILES, "bin/zapfs", "bin/python", "bin", "share"])
def test_incomplete_copy_is_repaired(copy, tmp_path, name):
    complete = contents(tmp_path / "release")
    assert len(complete) == len(contents(tmp_path / "payload"))
    damaged = tmp_path / "release" / name
    if damaged.is_dir():
        shutil.rmtree(damaged)
    else:
        damaged.unlink()
        damaged.touch()
    copy()
    assert contents(tmp_path / "release") == complete


def test_complete_copy_is_not_touched(copy, tmp_path):
    def changed():
        return {path: path.lstat().st_ctime_ns for path in contents(tmp_path / "release")}

    before = changed()
    copy()
    assert changed() == before
    assert (tmp_path / "release/bin/zapfs").read_text().startswith(f"#!{tmp_path}/release/bin/python3")
