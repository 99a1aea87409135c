"""The units are relaxed only where MariaDB's AppArmor profile is enforced."""

import subprocess

import pytest

from tests.support.server import ROOT

ENFORCED = (
    "profile mariadbd /usr/sbin/mariadbd flags=(attach_disconnected) {\n  profile /usr/bin/dash flags=(complain) {"
)


@pytest.mark.parametrize(
    ("files", "is_relaxed"),
    [
        ({"enabled": "Y", "profiles/mariadbd": ENFORCED}, True),
        ({"enabled": "N", "profiles/mariadbd": ENFORCED}, False),
        ({"profiles/mariadbd": ENFORCED}, False),
        ({"enabled": "Y"}, False),
        ({"enabled": "Y", "profiles/mariadbd": "# This file is intentionally empty"}, False),
        ({"enabled": "Y", "profiles/mariadbd": ENFORCED.replace("disconnected", "disconnected, complain")}, False),
        ({"enabled": "Y", "profiles/mariadbd": ENFORCED, "profiles/disable/mariadbd": ""}, False),
    ],
)
def test_only_an_enforced_profile_turns_no_new_privileges_off(tmp_path, files, is_relaxed):
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    script = (ROOT / "deploy/systemd/zapfs-apparmor").read_text()
    script = script.replace("/etc/apparmor.d", "profiles").replace("/sys/module/apparmor/parameters/", "")
    subprocess.run(["sh", "-c", script, "generator", "out"], cwd=tmp_path, check=True)
    relaxed = {path.parent.name for path in tmp_path.glob("out/*/*") if "\nNoNewPrivileges=no\n" in path.read_text()}
    assert relaxed == ({"zapfs-node.service.d", "zapfs-database.service.d"} if is_relaxed else set())
