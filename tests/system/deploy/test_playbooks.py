"""The playbooks refuse a wrong inventory, even one that leaves no host for their plays, and an unsuitable host."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from app.adapters.metadata.mysql_address import parse_mysql_url
from app.config.values import metadata_url
from tests.support.server import ROOT


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (
            "all: {children: {manager: {hosts: {a: {ansible_host: 10.0.0.1}}}}}",
            "no group manager; did you mean managers?",
        ),
        ("all:\n\tchildren: {}", "no host has a role"),
    ],
)
def test_a_wrong_inventory_ends_the_playbook(tmp_path, content, words):
    (tmp_path / "hosts.yml").write_text(content)
    program = Path(sys.executable).with_name("ansible-playbook")
    command = [program, "-i", tmp_path / "hosts.yml", "site.yml"]
    done = subprocess.run(command, cwd=ROOT / "ansible", capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert words in done.stdout + done.stderr


@pytest.mark.parametrize(
    ("python", "words"),
    [
        ("3.10", "zapfs_python is Python 3.10. The playbooks support Debian 12"),
        ("3.11", "the wheelhouse has gunicorn_h1c"),
    ],
)
def test_an_unsuitable_python_or_wheelhouse_is_refused(tmp_path, python, words):
    """The host is this machine, with programs that describe another one. check.yml changes nothing."""
    programs = {"python": f"echo PYTHON={python}", "uname": "echo aarch64", "cat": "echo ID=debian"}
    for name, line in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{line}\n")
        (tmp_path / name).chmod(0o755)
    for wheel in ("zapfs-0.3.0-py3-none-any.whl", "gunicorn_h1c-0.6.5-cp311-cp311-linux_x86_64.whl"):
        (tmp_path / wheel).touch()
    host = {
        "ansible_connection": "local",
        "ansible_python_interpreter": sys.executable,
        "zapfs_address": "127.0.0.1",
        "zapfs_python": str(tmp_path / "python"),
        "zapfs_wheelhouse": str(tmp_path),
    }
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"servers": {"hosts": {"a": host}}}))
    command = [Path(sys.executable).with_name("ansible-playbook"), "-i", tmp_path / "hosts.yml", "check.yml"]
    environment = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(command, cwd=ROOT / "ansible", env=environment, capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert f"a: {words}" in done.stdout + done.stderr


def test_each_host_is_compared_with_its_own_wheelhouse(tmp_path):
    hosts = {}
    for minor in (11, 13):
        folder = tmp_path / str(minor)
        folder.mkdir()
        (folder / "zapfs-0.3.0-py3-none-any.whl").touch()
        (folder / f"gunicorn_h1c-0.6.5-cp3{minor}-cp3{minor}-linux_x86_64.whl").touch()
        (folder / "python").write_text(f"#!/bin/sh\necho ID=debian; echo PROCESSOR=x86_64; echo PYTHON=3.{minor}\n")
        (folder / "python").chmod(0o755)
        hosts[f"host-{minor}"] = {
            "zapfs_address": f"127.0.0.{minor}",
            "zapfs_python": str(folder / "python"),
            "zapfs_wheelhouse": str(folder),
        }
    local = {"ansible_connection": "local", "ansible_python_interpreter": sys.executable}
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"servers": {"hosts": hosts, "vars": local}}))
    command = [Path(sys.executable).with_name("ansible-playbook"), "-i", tmp_path / "hosts.yml", "check.yml"]
    done = subprocess.run(command, cwd=ROOT / "ansible", capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_the_vitess_address_of_the_manual_reaches_the_gateway_and_its_migration(tmp_path):
    (example,) = re.findall(r"^zapfs_metadata_url: .*", (ROOT / "docs/reference/ansible.md").read_text(), re.MULTILINE)
    host = {"ansible_connection": "local", "zapfs_address": "127.0.0.1", "vitess_password": "secret"}
    groups = {name: {"hosts": {"a": host | yaml.safe_load(example)}} for name in ("managers", "file_hosts", "gateways")}
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump(groups))
    url = "mysql://zapfs:secret@10.0.2.1:15306,10.0.2.2:15306/zapfs"
    facts = [f"gateway_metadata_url == '{url}'", f"gateway_migration_url == '{url}'", "gateway_database_settings == {}"]
    play = {
        "hosts": "gateways",
        "gather_facts": False,
        "vars_files": [str(ROOT / "ansible/roles/gateway/vars/main.yml")],
        "roles": ["zapfs"],
        "tasks": [{"assert": {"that": facts}}],
    }
    (tmp_path / "play.yml").write_text(yaml.safe_dump([play]))
    command = [Path(sys.executable).with_name("ansible-playbook"), "-i", "hosts.yml", "play.yml"]
    paths = {"ANSIBLE_ROLES_PATH": "roles", "ANSIBLE_ACTION_PLUGINS": "action_plugins"}
    environment = os.environ | {name: str(ROOT / "ansible" / folder) for name, folder in paths.items()}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "All assertions passed" in done.stdout
    assert len(parse_mysql_url(metadata_url(url)).servers) == 2


@pytest.mark.parametrize("is_rolling", [True, False])
def test_an_unreachable_host_ends_a_playbook(tmp_path, is_rolling):
    """With any_errors_fatal alone, Ansible skips an unreachable host and continues a rolling restart on the others."""
    names = ("serial", "any_errors_fatal", "max_fail_percentage")
    plays = [play for file in (ROOT / "ansible").glob("*.yml") for play in yaml.safe_load(file.read_text())]
    used = {tuple((name, play[name]) for name in names if name in play) for play in plays}
    [keywords] = [dict(each) for each in used if each and ("serial" in dict(each)) == is_rolling]

    (tmp_path / "ssh").write_text("#!/bin/sh\nexit 255\n")
    (tmp_path / "ssh").chmod(0o755)
    hosts = {"down": {"ansible_ssh_executable": str(tmp_path / "ssh")}, "up": {"ansible_connection": "local"}}
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"all": {"hosts": hosts}}))
    hosts["other"] = hosts["up"]
    play = {"gather_facts": False, "tasks": [{"raw": "true"}, {"raw": f"touch {tmp_path}/restarted"}]}
    playbook = [play | keywords | {"hosts": "down:up"}, play | {"hosts": "other"}]
    (tmp_path / "play.yml").write_text(yaml.safe_dump(playbook))
    command = [Path(sys.executable).with_name("ansible-playbook"), "-i", "hosts.yml", "play.yml"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "UNREACHABLE" in done.stdout
    assert not (tmp_path / "restarted").exists()


def test_the_result_has_the_warnings_of_all_machines_but_only_the_last_one_about_space(tmp_path):
    space, sharing = "warning: this change adds no usable space", "warning: 2 devices share the disk or pool sdb"
    printed = {"a": [sharing, space], "b": [], "c": [space]}
    hosts = {name: {"node_added": {"stderr_lines": lines}} for name, lines in printed.items()}
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"all": {"hosts": hosts}}))
    task = yaml.safe_load((ROOT / "ansible/roles/node/tasks/result.yml").read_text())[-1]
    task["vars"] |= {"node_result": {"stdout_lines": ["table"]}, "node_summary": ["summary"]}
    plays = [
        {"hosts": "a", "gather_facts": False, "vars": {"node_plan": {"adding_disks": adding}}, "tasks": [task]}
        for adding in (["a", "b", "c"], [])
    ]
    (tmp_path / "play.yml").write_text(yaml.safe_dump(plays))
    command = [Path(sys.executable).with_name("ansible-playbook"), "-i", "hosts.yml", "play.yml"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    lines = re.findall(r'^ +"(.*)",?$', output, re.MULTILINE)
    assert lines == ["table", f"a: {sharing}", f"c: {space}", "summary", "table", "summary"], output
