"""Runs the examples of docs/reference/external-identity.md against a server or a cluster."""

import json
import re
import subprocess
import tomllib
from contextlib import contextmanager

import boto3

from tests.support.cluster.local_cluster import running
from tests.support.server import ROOT, Server, clean_environment
from tests.support.shell import PROGRAMS
from tests.support.wire.signer import Credentials

PAGE = (ROOT / "docs/reference/external-identity.md").read_text()
BLOCKS = dict(re.findall(r"^```\w+ (\S+)\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL))


def with_names(text, names):
    for example, real in names.items():
        text = text.replace(example, str(real))
    return text


def settings_of(block, names):
    """A block of settings as environment variables."""
    return {f"ZAPFS_{name.upper()}": value for name, value in tomllib.loads(with_names(BLOCKS[block], names)).items()}


class Terminal:
    """A shell with its own home directory. `names`: replacements for the addresses in the examples."""

    def __init__(self, home, names, **variables):
        home.mkdir()
        self.home, self.names = home, names
        path = f"{PROGRAMS}:{clean_environment()['PATH']}"
        self.environment = clean_environment(HOME=str(home), PATH=path, AWS_DEFAULT_REGION="us-east-1", **variables)
        for name in ("teams.toml", "secret.json", "web-trust.json"):
            (home / name).write_text(with_names(BLOCKS[name], names))

    def start(self, script):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        command = ["bash", "-ec", with_names(script, self.names)]
        return subprocess.Popen(command, cwd=self.home, env=self.environment, text=True, **pipes)

    def run(self, script, typed="", *, fails=False):
        """Standard output, or standard error of a script that must fail."""
        with self.start(script) as process:
            output, errors = process.communicate(typed, timeout=120)
        assert bool(process.returncode) == fails, f"{script}\n{output}{errors}"
        return errors if fails else output

    def json(self, script):
        return json.loads(self.run(f"{script} --json"))


class Site:
    """A running store. `operator`, `on_gateway`: root's terminals for the admin API of a manager and of a gateway."""

    def __init__(self, directory, names, keys, addresses):
        self.directory, (self.endpoint, admin, gateway) = directory, addresses
        self.keys = keys
        self.names = names | {"https://s3.example.com": self.endpoint, "https://zapfs.example.com:8060": admin}
        root = {"ZAPFS_ACCESS_KEY": keys[0], "ZAPFS_SECRET_KEY": keys[1]}
        self.operator = Terminal(directory / "operator", self.names, ZAPFS_ENDPOINT=admin, **root)
        self.on_gateway = Terminal(directory / "on-gateway", self.names, ZAPFS_ENDPOINT=gateway, **root)

    @classmethod
    def of_cluster(cls, directory, names, plan):
        """The site that the content of a cluster.json describes."""
        binds = ("gateway-1.s3_bind", "manager-1.admin_bind", "gateway-1.ops_bind")
        addresses = [f"http://127.0.0.1:{plan['ports'][bind]}" for bind in binds]
        return cls(directory, names, (plan["access_key"], plan["secret_key"]), addresses)

    def terminal(self, person):
        terminal = Terminal(self.directory / person, self.names)
        (terminal.home / ".aws").mkdir()
        (terminal.home / ".aws/config").write_text(with_names(BLOCKS["aws-config"], self.names))
        return terminal

    def client(self, access_key, secret_key):
        keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key}
        return boto3.client("s3", "us-east-1", endpoint_url=self.endpoint, **keys)

    def audit(self):
        lines = (self.directory / "audit.jsonl").read_text().split("\n")[:-1]
        return [json.loads(line) for line in lines]


@contextmanager
def site(layout, directory, names, environment, *, dev=False):
    """A "server" or a "cluster" that audits S3 requests."""
    environment = environment | {"ZAPFS_AUDIT_FILE": str(directory / "audit.jsonl"), "ZAPFS_AUDIT_S3": "true"}
    if layout == "server":
        access = {"dev": True} if dev else {"credentials": Credentials("AKIAOPERATOR", "a-secret-of-the-operator")}
        with Server(directory / "data", workers=1, **access, environment=environment) as server:
            keys = server.credentials.access_key, server.credentials.secret_key
            yield Site(directory, names, keys, (server.endpoint, server.console, server.console))
        return
    with running(directory / "cluster", environment=environment):
        plan = json.loads((directory / "cluster/cluster.json").read_text())
        yield Site.of_cluster(directory, names, plan)
