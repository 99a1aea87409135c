"""What `zapfs node init` and `join` find out about a machine."""

import pytest

from app.adapters.galera import programs
from app.cli.node.installed_software import InstalledSoftware
from app.cli.node.own_address import candidates
from app.core.errors import Unavailable

NO_ROUTE = ["Iface\tDestination\tGateway", "docker0\t000011AC\t00000000"]
DEFAULT_ROUTE = [*NO_ROUTE, "eth0\t00000000\t0100000A"]
IPV6 = [
    "00000000000000000000000000000001 01 80 10 80       lo",
    "fe800000000000000000000000000005 02 40 20 80     eth0",
    "20010db8000000000000000000000005 02 40 00 80     eth0",
    "20010db80000000000000000deadbeef 02 40 00 01     eth0",
]


@pytest.mark.parametrize(
    ("ipv4", "routes", "expected"),
    [
        ({}, NO_ROUTE, ["2001:db8::5"]),
        ({"docker0": "172.17.0.1"}, NO_ROUTE, ["172.17.0.1", "2001:db8::5"]),
        ({"eth0": "10.0.0.5"}, NO_ROUTE, ["10.0.0.5"]),
        ({"eth1": "10.0.0.5"}, DEFAULT_ROUTE, ["10.0.0.5"]),
    ],
)
def test_an_ipv6_address_is_a_candidate_unless_the_machine_uses_ipv4(ipv4, routes, expected):
    assert candidates({"lo": "127.0.0.1", **ipv4}, routes, IPV6) == expected


@pytest.fixture
def install(tmp_path, monkeypatch):
    def install(server, *, without=""):
        for name in {*programs._MEMBER_PROGRAMS} - {without}:
            (tmp_path / name).write_text(f"#!/bin/sh\n{server}\n")
            (tmp_path / name).chmod(0o755)

    monkeypatch.setattr(programs, "search_path", lambda: str(tmp_path))
    monkeypatch.setattr(programs, "find_provider", lambda: tmp_path)
    return install


def banner(version):
    return f"echo '/usr/sbin/mariadbd  Ver {version}-MariaDB-0+deb12u1 for debian-linux-gnu on x86_64 (Debian 12)'"


def test_a_supported_mariadb_is_accepted(install, tmp_path):
    install(banner("10.11.19"))
    assert programs.require_galera() == tmp_path
    programs.require_version()


@pytest.mark.parametrize(
    ("server", "message"),
    [
        (banner("10.5.29"), "MariaDB 10.5 is installed, but 10.6 or newer is required"),
        ("echo 'error while loading shared libraries' >&2; exit 127", "cannot be run: error while loading"),
    ],
)
def test_an_old_or_broken_mariadb_is_refused(install, server, message):
    install(server)
    with pytest.raises(Unavailable, match=message):
        programs.require_version()


@pytest.mark.parametrize(("version", "package"), [("11.8.9", "mariadb-server"), ("12.3.2", "mariadb-server-galera")])
def test_missing_transfer_scripts_name_the_package_of_the_installed_version(install, version, package):
    install(banner(version), without="wsrep_sst_mariabackup")
    with pytest.raises(Unavailable, match=f"install: {package}$"):
        programs.require_galera()


def test_the_installed_version_follows_a_replaced_server(install, tmp_path):
    install(banner("10.11.19"))
    assert programs.installed_version() == "10.11.19"
    (tmp_path / programs.SERVER).rename(tmp_path / "old")
    assert programs.installed_version() == ""
    install(banner("11.8.9"))
    assert programs.installed_version() == "11.8.9"


def test_a_restart_is_pending_once_the_launcher_leads_to_another_file(tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).write_text(name)
    launcher = tmp_path / "zapfs"
    launcher.symlink_to("old")
    software = InstalledSoftware(launcher)
    assert software.check().pending_restart == ""
    launcher.unlink()
    launcher.symlink_to("new")
    assert software.check().pending_restart == "ZapFS"
