"""The playbooks refuse unsupported hosts and wheelhouses before they change anything."""

import runpy

import pytest
import yaml

from tests.support.server import ROOT

PLUGIN = runpy.run_path(str(ROOT / "ansible/action_plugins/zapfs_platform.py"))
DEBIAN = {"ID": "debian", "PROCESSOR": "x86_64", "PYTHON": "3.11", "LIBC": "glibc 2.36"}
WHEELS = [
    "/wheels/zapfs-0.3.0-py3-none-any.whl",
    "/wheels/six-1.17.0-py2.py3-none-any.whl",
    "/wheels/cryptography-46.0.3-cp38-abi3-manylinux_2_34_x86_64.whl",
    "/wheels/gevent-25.9.1-cp311-cp311-manylinux2014_x86_64.whl",
    "/wheels/gunicorn_h1c-0.6.5-cp311-cp311-linux_x86_64.whl",
]


@pytest.mark.parametrize(
    ("lines", "words"),
    [
        (['ID="rhel"', 'ID_LIKE="fedora"', 'PRETTY_NAME="RHEL 9"\r'], "the operating system is RHEL 9."),
        (["ID=", "cat: /etc/os-release: No such file"], "the operating system is unknown"),
        (["ID=ubuntu", "ID_LIKE=debian", "PYTHON=3.10"], "zapfs_python is Python 3.10"),
        (["PYTHON=3.15"], "zapfs_python is Python 3.15"),
        (["PYTHON="], "zapfs_python cannot be run"),
        (["PROCESSOR=armv7l"], "the CPU architecture is armv7l"),
    ],
)
def test_error_for_unsupported_host_lists_supported_platforms(lines: list[str], words: str) -> None:
    problem = PLUGIN["host_problem"](DEBIAN | PLUGIN["parse_host"](lines), runs_zapfs=True)
    assert words in problem
    assert "Debian 12" in problem
    assert "Python 3.11 to 3.14, on x86_64 or aarch64" in problem


def test_supported_hosts_pass() -> None:
    assert PLUGIN["host_problem"](DEBIAN, runs_zapfs=True) is None
    assert PLUGIN["host_problem"](DEBIAN | {"ID": "pop", "ID_LIKE": "ubuntu debian"}, runs_zapfs=True) is None
    assert PLUGIN["host_problem"](DEBIAN | {"PYTHON": "3.10"}, runs_zapfs=False) is None
    assert PLUGIN["wheelhouse_problem"](DEBIAN, WHEELS) is None
    assert PLUGIN["wheelhouse_problem"](DEBIAN, [*WHEELS, "gevent-25.9.1-cp312-cp312-linux_aarch64.whl"]) is None


@pytest.mark.parametrize(
    ("host", "package"),
    [
        ({"PROCESSOR": "aarch64"}, "cryptography"),
        ({"PYTHON": "3.12"}, "gevent"),
        ({"LIBC": "glibc 2.31"}, "cryptography"),
    ],
)
def test_a_wheelhouse_for_another_platform_is_refused(host: dict[str, str], package: str) -> None:
    assert f"the wheelhouse has {package}-" in PLUGIN["wheelhouse_problem"](DEBIAN | host, WHEELS)


def test_the_supported_pythons_are_those_of_the_release() -> None:
    assert PLUGIN["PYTHONS"] == runpy.run_path(str(ROOT / "deploy/needs.py"))["PYTHONS"]


@pytest.mark.parametrize("playbook", ["site.yml", "replace.yml", "restore.yml"])
def test_the_check_precedes_every_play_on_the_hosts(playbook: str) -> None:
    plays = yaml.safe_load((ROOT / "ansible" / playbook).read_text())
    first = next(play for play in plays if play.get("hosts") != "localhost")
    assert first["ansible.builtin.import_playbook"] == "check.yml"
