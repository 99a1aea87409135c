"""README.md and the pages for users do as they say: every line of their `sh` blocks is run, in the order it stands.

`sh` blocks work on a fresh server, one after the other; blocks of `json NAME` are files; `sh cluster` is for a cluster;
`sh cleanup` runs last; `bash` is not run. On the pages in ADMINISTRATION, each line of `zapfs admin` is followed by its
curl twin. The twins run on separate servers and must produce the same result.
"""

import contextlib
import io
import json
import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from string import Template
from typing import Any

import pytest

from app.cli import main
from tests.support.cluster.local_cluster import running
from tests.support.preloaded import install_aws
from tests.support.server import ROOT, Server, clean_environment, temporary_directory
from tests.support.wire.signer import Credentials

ADMINISTRATION = [
    ROOT / f"docs/reference/{name}.md"
    for name in (
        *("admin-api", "users", "external-identity", "troubleshooting"),
        *("encryption-keys", "managing-storage", "partial-backups"),
    )
]
"""In the order in which their examples build on each other, which admin-api.md tells the reader."""
OPERATOR = Credentials("AKIAROOTROOTROOTROOT", "a-secret-of-the-operator")
MASTER_KEY = "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE="
VARIES = re.compile(
    r"(_id|_ms|_key|^created|^time|^expires|^expiration|^token|^arn|^remote|^deletion|seconds|^stages|^worker|^node|ago|_dir|_bind|_free|^version"
    r"|^operations|^times|^covered_s|^free_bytes|^steps|^requests|^lines|^older|^searched_since|^tasks|^last_used"
    r"|^places)$"
)
BLOCK = re.compile(r"^```(\w+)(?: (\S+))?\n(.*?)^```$", re.MULTILINE | re.DOTALL)
ASSIGNMENT = re.compile(r"^([A-Z]+)=")
WRITES = re.compile(r" (-X|-d|-T|--data\S*|--json) ")
AGREE_SECONDS_MAX = 90
SCRIPT_SECONDS_MAX = 300
pytestmark = pytest.mark.timeout(SCRIPT_SECONDS_MAX)


def blocks(*pages: Path) -> list[tuple[str, str, str]]:
    """(language, name, text) of every fenced block, in reading order."""
    return [block for page in pages for block in BLOCK.findall(page.read_text())]


def lines(name: str) -> Iterator[tuple[str, str]]:
    """The lines of the administration pages' `sh NAME` blocks, each with its twin or ""."""
    texts = [text for language, called, text in blocks(*ADMINISTRATION) if (language, called) == ("sh", name)]
    assert texts, f"the administration pages have no `sh {name}` block"
    found = iter(line for text in texts for line in text.replace("\\\n", " ").splitlines())
    for line in found:
        twin = next(found) if line.startswith("zapfs ") else ""
        assert twin.startswith("curl ") or not line.startswith("zapfs "), f"{line}\n{twin}"
        yield line, twin


@dataclass
class Side:
    """Where one of the twins runs, and what the page's variables are there."""

    directory: Path
    programs: Path
    variables: dict[str, str] = field(default_factory=dict)

    def remember(self, response: Any) -> None:
        """Keep what later lines name."""
        if isinstance(response, dict) and "secret_key" in response and "name" not in response:
            self.variables["KEY"] = response["access_key"]

    def command(self, line: str) -> Any:
        """The response to a `zapfs admin` line, in this process: a new one for each would take a minute."""
        words = shlex.split(Template(line).substitute(self.variables), comments=True)[1:]
        out, errors = io.StringIO(), io.StringIO()
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(errors), contextlib.chdir(self.directory):
            code = main([*words, "--json"])
        assert code == 0, f"{line}\n{errors.getvalue()}"
        return None if "backup" in words else json.loads(out.getvalue())

    def curl(self, line: str) -> Any:
        """The response to a curl line."""
        response = self.shell(line.replace("curl ", "curl -sS --fail-with-body ", 1))
        return json.loads(response) if response else None

    def shell(self, line: str) -> str:
        """What any other line prints. A variable that it sets is there for later lines."""
        assigned = ASSIGNMENT.match(line)
        script = f'{line}\nprintf %s "${assigned[1]}"' if assigned else line
        response = run(script, self.directory, self.programs, self.variables)
        if assigned:
            assert response, line
            self.variables[assigned[1]] = response
        return response


def run(script: str, directory: Path, programs: Path, variables: Mapping[str, str]) -> str:
    """What a script of bash prints. It ends at the first line that fails."""
    path = f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    done = subprocess.run(
        ["bash", "-c", f"set -euo pipefail\ntrap 'echo \"line $LINENO failed: $BASH_COMMAND\" >&2' ERR\n{script}"],
        cwd=directory,
        env=clean_environment(PATH=path, HOME=str(programs), **variables),
        capture_output=True,
        text=True,
        timeout=SCRIPT_SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, f"{script}\n{done.stdout[-2000:]}\n{done.stderr[-2000:]}"
    return done.stdout


def alike(response: Any) -> Any:
    """A response without what is another one each time."""
    if isinstance(response, dict):
        return {name: type(value).__name__ if VARIES.search(name) else alike(value) for name, value in response.items()}
    # By what is left of them: what was sorted by random names stands in another order each time.
    return sorted((alike(one) for one in response), key=json.dumps) if isinstance(response, list) else response


def prepared(root: Path, name: str, s3: str, keys: Credentials = OPERATOR) -> Side:
    """A directory with the page's files, and the variables that the page sets first."""
    directory = root / f"{name}-files"
    directory.mkdir()
    for language, called, text in blocks(*ADMINISTRATION):
        if language == "json" and called:
            (directory / called).write_text(text)
    variables = {
        "ZAPFS_ACCESS_KEY": keys.access_key,
        "ZAPFS_SECRET_KEY": keys.secret_key,
        "AWS_ACCESS_KEY_ID": keys.access_key,
        "AWS_SECRET_ACCESS_KEY": keys.secret_key,
        "AWS_ENDPOINT_URL": s3,
        "AWS_DEFAULT_REGION": "us-east-1",
        "Z": f"--aws-sigv4 aws:amz:us-east-1:zapfs --user {keys.access_key}:{keys.secret_key}",
    }
    return Side(directory, root, variables)


@pytest.fixture(scope="module")
def root() -> Iterator[Path]:
    """A directory with the program `aws` in it."""
    with temporary_directory() as root:
        install_aws(root)
        yield root


@pytest.fixture(scope="module")
def sides(root: Path) -> Iterator[tuple[Side, Side]]:
    """For the command and for curl: a server of its own each, and an empty one."""
    with contextlib.ExitStack() as stack:
        servers = [
            Server(root / name, workers=1, credentials=OPERATOR, environment={"ZAPFS_IAM_MASTER_KEY": MASTER_KEY})
            for name in ("command", "curl", "command-empty", "curl-empty")
        ]
        for server in servers:
            stack.callback(server.close)
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(Server.start, servers))
        both = prepared(root, "command", servers[0].endpoint), prepared(root, "curl", servers[1].endpoint)
        for side, server, empty in zip(both, servers[:2], servers[2:], strict=True):
            address = f"http://127.0.0.1:{server.admin_port}"
            side.variables |= {"M": address, "EMPTY": f"http://127.0.0.1:{empty.admin_port}"}
        yield both


def use(side: Side, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the command find the side's server by the environment, as the page says."""
    for name in [name for name in os.environ if name.startswith("ZAPFS_")]:
        monkeypatch.delenv(name)
    for name in ("ZAPFS_ACCESS_KEY", "ZAPFS_SECRET_KEY"):
        monkeypatch.setenv(name, side.variables[name])
    monkeypatch.setenv("ZAPFS_ENDPOINT", side.variables["M"])


def test_every_line_of_the_readme_and_of_using_works_on_a_fresh_server(root):
    pages = [ROOT / "README.md", ROOT / "docs/reference/using.md"]
    script = "\n".join(
        f"cd {ROOT}\n" + "".join(text for language, name, text in blocks(page) if (language, name) == ("sh", ""))
        for page in pages
    )
    with Server(root / "using", workers=1, dev=True) as server:
        script = script.replace("http://127.0.0.1:8082", server.endpoint)
        (root / "tmp").mkdir()
        run(script, ROOT, root, {"ZAPFS_ENDPOINT": f"http://127.0.0.1:{server.admin_port}", "TMPDIR": f"{root}/tmp"})


def test_every_line_on_administration_does_the_same_by_the_command_and_by_curl(sides, monkeypatch):
    by_command, by_curl = sides
    use(by_command, monkeypatch)
    for line, twin in [*lines(""), *lines("cleanup")]:
        if not twin:
            by_command.shell(line)
            by_curl.shell(line)
            continue
        responses = by_command.command(line), by_curl.curl(twin)
        # Periodic tasks change what reports say, and the servers run them at different moments.
        deadline = time.monotonic() + AGREE_SECONDS_MAX
        while not WRITES.search(twin) and alike(responses[0]) != alike(responses[1]) and time.monotonic() < deadline:
            time.sleep(0.2)
            responses = by_command.command(line), by_curl.curl(twin)
        for side, response in zip(sides, responses, strict=True):
            side.remember(response)
        assert alike(responses[0]) == alike(responses[1]), f"{line}\n{twin}"


@pytest.mark.cluster
def test_every_line_for_a_cluster_does_the_same_by_the_command_and_by_curl(root, monkeypatch):
    with running(root / "cluster", "--devices", "3"):
        kept = json.loads((root / "cluster" / "cluster.json").read_text())
        ports = {name: f"http://127.0.0.1:{port}" for name, port in kept["ports"].items()}
        keys = Credentials(kept["access_key"], kept["secret_key"])
        side = prepared(root, "cluster", ports["gateway-1.s3_bind"], keys)
        side.variables |= {"M": ports["manager-1.admin_bind"]}
        use(side, monkeypatch)
        for line, twin in lines("cluster"):
            if not twin:
                side.shell(line)
                continue
            responses = side.command(line), side.curl(twin)
            shapes = [sorted(response) if isinstance(response, dict) else response for response in responses]
            assert shapes[0] == shapes[1], f"{line}\n{twin}"


def test_bearer_token_has_same_access_as_its_key(sides, monkeypatch):
    side, _ = sides
    use(side, monkeypatch)
    token = side.command("zapfs admin token --seconds 900")["token"]
    for name in ("ZAPFS_ACCESS_KEY", "ZAPFS_SECRET_KEY"):
        monkeypatch.delenv(name)
    monkeypatch.setenv("ZAPFS_TOKEN", token)
    listed = side.command("zapfs admin account list")
    assert listed == side.curl(f'curl -H "Authorization: Bearer {token}" $M/v1/accounts')
