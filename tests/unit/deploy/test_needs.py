"""What the operating system lacks is installed by root on Debian, and named in one line elsewhere."""

import re
import shlex
import subprocess
import tomllib

import pytest

from deploy import needs
from tests.tidy.source import ROOT


@pytest.fixture
def ran(monkeypatch):
    """The commands a machine without curl is given."""
    commands = []

    def run(command, **_):
        commands.append(command)
        return subprocess.CompletedProcess(command, 0, "", "")

    monkeypatch.setattr(needs, "SYSTEM_TESTS", {"curl": lambda: False, "make": lambda: True})
    monkeypatch.setattr(needs.subprocess, "run", run)
    monkeypatch.setattr(needs.shutil, "which", lambda name, **_: f"/usr/bin/{name}")
    return commands


def test_missing_packages_are_installed_as_root(ran, monkeypatch):
    monkeypatch.setattr(needs.os, "geteuid", lambda: 0)
    assert needs.main(["test-system"]) == 0
    assert [command[:2] for command in ran] == [["apt-get", "update"], ["apt-get", "install"]]
    assert ran[1][-1] == "curl"


def test_other_users_are_shown_install_command(ran, monkeypatch, capsys):
    monkeypatch.setattr(needs.os, "geteuid", lambda: 1000)
    assert needs.main(["test-system"]) == 1
    (line,) = capsys.readouterr().out.splitlines()
    assert line.endswith("sudo apt-get install --yes --no-install-recommends curl")
    assert ran == []


def test_a_machine_that_has_everything_is_left_alone(ran, capsys):
    assert needs.main([]) == 0
    assert (ran, capsys.readouterr().out) == ([], "")


def test_only_program_is_extracted_from_package_that_would_start_service():
    missing = ["restic", "docker-registry", "s3fs"]
    lists, installed = needs.installation(missing)
    [(*_, taken)] = needs.extraction(missing)
    assert lists == ["apt-get", "update"]
    assert installed[-2:] == ["restic", "s3fs"]
    assert "apt-get download docker-registry" in taken
    assert f"-t {shlex.quote(str(needs.cache_directory() / 'bin'))} usr/*bin/docker-registry" in taken
    assert needs.installation(["docker-registry"]) == [lists]


@pytest.fixture
def python(monkeypatch):
    """Makes this one another Python: `usable` without packages that only root could install."""

    def become(version, *, prefix="/usr", options="", usable=True):
        monkeypatch.setattr(needs, "_VERSION", version)
        monkeypatch.setattr(needs, "RUN", {f"python{version}-venv": lambda: usable})
        monkeypatch.setattr(needs.os, "geteuid", lambda: 1000)
        monkeypatch.setattr(needs.sys, "base_prefix", prefix)
        monkeypatch.setattr(needs.sys, "executable", f"{prefix}/bin/python{version}")
        monkeypatch.setattr(needs.sysconfig, "get_config_var", {"CONFIG_ARGS": options}.get)

    return become


def test_the_best_python_is_usable_then_optimized_then_new(python):
    ranks = []
    for number, about in enumerate(
        [
            {"version": "3.13", "usable": False},
            {"version": "3.11", "prefix": "/own"},
            {"version": "3.13", "prefix": "/own"},
            {"version": "3.11"},
            {"version": "3.12", "prefix": "/own", "options": "'--enable-optimizations' '--with-lto'"},
        ]
    ):
        python(**about)
        ranks.append((needs.rank(), number))
    assert [number for _, number in sorted(ranks)] == [0, 1, 2, 3, 4]


def test_a_user_without_a_home_has_a_cache_directory(monkeypatch):
    for name in ("HOME", "XDG_CACHE_HOME", "ZAPFS_TESTS_CACHE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)
    assert needs.cache_directory().name == "zapfs-tests"


def test_unsupported_python_is_never_selected(python, capsys):
    python("3.10")
    assert needs.rank() == ""
    assert needs.main(["run"]) == 1
    assert capsys.readouterr().out == "make: /usr/bin/python3.10 is Python 3.10; ZapFS runs on 3.11, 3.12, 3.13, 3.14\n"


def test_make_and_the_package_accept_the_same_pythons():
    requires = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"]
    oldest, beyond = re.fullmatch(r">=3\.(\d+),<3\.(\d+)", requires).groups()
    assert [f"3.{minor}" for minor in range(int(oldest), int(beyond))] == list(needs.PYTHONS)


def test_make_takes_the_best_python_of_the_path(tmp_path):
    folders = []
    for name, line in (("python3", "1 0 3.99 /old place/python3"), ("python3.12", "1 1 3.98 /new place/python3.12")):
        program = tmp_path / name / name
        program.parent.mkdir()
        program.write_text(f"#!/bin/sh\necho '{line}'\n")
        program.chmod(0o755)
        folders.append(str(program.parent))
    (broken := tmp_path / "python3" / "python3.13").write_text("#!/bin/sh\nexit 127\n")
    broken.chmod(0o755)
    (shown := tmp_path / "shown.mk").write_text("include Makefile\nshown: ; @echo '$(PYTHON)'\n")
    command = ["make", "-f", str(shown), "shown"]
    environment = {"PATH": ":".join([*folders, "/usr/bin", "/bin"])}
    found = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True).stdout
    assert found == "/new place/python3.12\n"
    result = subprocess.run([*command, "PYTHON=python3.11"], cwd=ROOT, env=environment, capture_output=True, text=True)
    assert result.stdout == "python3.11\n"
