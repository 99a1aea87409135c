"""Runs the playbooks of ansible/ against the hosts of a run, from within their network."""

import os
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from tests.rollout.hosts import USER, Host, Run
from tests.support.server import ROOT

PLAYBOOKS = ROOT / "ansible"


class Inventory:
    """An inventory of hosts of a run, in a folder of its own: `groups` has the hosts of each group."""

    def __init__(
        self, run: Run, groups: Mapping[str, Sequence[Host]], folder: Path | None = None, **variables: Any
    ) -> None:
        self.run = run
        self.folder = folder or run.folder / "inventory"
        self.playbooks = PLAYBOOKS
        self.variables: dict[str, Any] = variables
        self.write(groups)

    def write(self, groups: Mapping[str, Sequence[Host]]) -> None:
        """Blank disks of a host are its zapfs_disks."""
        options = " ".join(self.run.ssh_options)
        hosts = {
            host.name: {
                "ansible_host": host.address,
                **({"zapfs_disks": dict(zip("abcdef", host.disks, strict=False))} if host.disks else {}),
            }
            for each in groups.values()
            for host in each
        }
        connection = {
            "ansible_user": USER,
            "ansible_ssh_common_args": options,
            "ansible_timeout": 120,  # all hosts share this machine's processors
            # Hosts of other runs have the same addresses.
            "ansible_control_path_dir": str(self.run.folder / "ssh"),
        }
        everything = {
            "vars": connection | {"zapfs_database_memory": "1G"} | self.variables,  # the hosts share the memory
            "hosts": hosts,
            "children": {name: {"hosts": {host.name: None for host in each}} for name, each in groups.items()},
        }
        self.folder.mkdir(exist_ok=True, parents=True)
        self.path.write_text(yaml.safe_dump({"all": everything}))

    @property
    def path(self) -> Path:
        return self.folder / "hosts.yml"

    @property
    def secrets(self) -> Mapping[str, str]:
        """What the first run made."""
        found: Mapping[str, str] = yaml.safe_load((self.folder / "group_vars/zapfs_vault.yml").read_text())
        return found

    def play(self, playbook: str, *arguments: str, check: bool = True) -> "Played":
        """Run `ansible-playbook -i INVENTORY PLAYBOOK`, in the folder of the playbooks."""
        program = Path(sys.executable).with_name("ansible-playbook")
        command = [*self.run.inside, program, "-i", self.path, playbook, *arguments]
        environment = os.environ | {"ANSIBLE_FORCE_COLOR": "0", "ANSIBLE_HOME": str(self.folder / ".ansible")}
        done = subprocess.run(
            command,
            cwd=self.playbooks,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        played = Played(done.returncode, done.stdout + done.stderr)
        with (self.folder / "played.log").open("a") as log:
            log.write(played.text)
        assert not check or played.code == 0, played.text
        return played

    def aws(self, *arguments: str, endpoint: str, check: bool = True, **environment: str) -> str:
        """aws-cli with root's credentials, in the hosts' network. Its errors too."""
        command = [*self.run.inside, Path(sys.executable).with_name("aws"), "--endpoint-url", endpoint, *arguments]
        known = {
            "AWS_ACCESS_KEY_ID": self.secrets["zapfs_root_access_key"],
            "AWS_SECRET_ACCESS_KEY": self.secrets["zapfs_root_secret_key"],
            "AWS_DEFAULT_REGION": "us-east-1",
        }
        done = subprocess.run(
            command, env=os.environ | known | environment, capture_output=True, text=True, check=False
        )
        assert not check or done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr


class Played:
    """What a run of a playbook said."""

    def __init__(self, code: int, text: str) -> None:
        self.code = code
        self.text = text

    @property
    def changed(self) -> Mapping[str, int]:
        """The number of changes on each host, from the recap."""
        return {host: int(count) for host, count in re.findall(r"^(\S+) +: ok=.* changed=(\d+)", self.text, re.M)}

    @property
    def changes(self) -> list[str]:
        """Tasks that changed something."""
        tasks = re.split(r"^(?:TASK|RUNNING HANDLER) ", self.text, flags=re.M)[1:]
        return [task.partition("]")[0][1:] for task in tasks if re.search(r"^changed:", task, re.M)]
