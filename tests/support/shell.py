"""Client programs as a user runs them: with keys and an endpoint, in a home of their own, on files of common sizes."""

import hashlib
import os
import random
import subprocess
import sys
from pathlib import Path

from tests.support.fetched import fetch_from_conda_forge
from tests.support.preloaded import preloaded
from tests.support.server import Server, clean_environment

AWS_CLI_V2 = "awscli ==2.36.47"
SIZES = {"empty": 0, "five": 5, "dir/eight.bin": 8 << 20, "dir/deep er/ünï.txt": 1_000}
PROGRAMS = Path(sys.executable).parent
"""Where pip puts the pinned clients; Debian's of the same names come after them."""


def grow(root: Path) -> Path:
    """Files of the sizes users have, below `root`."""
    for name, size in SIZES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(random.Random(size).randbytes(size))
    return root


def tree_digests(root: Path) -> dict[str, str]:
    """Relative path -> MD5 of every file below."""
    files = (path for path in sorted(root.rglob("*")) if path.is_file())
    return {str(path.relative_to(root)): digest(path) for path in files}


def digest(path: Path) -> str:
    """The MD5 of a file."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "md5").hexdigest()


class Shell:
    """Runs client programs with the server's credentials, away from the user's own settings."""

    def __init__(self, server: Server, home: Path) -> None:
        self.server, self.home = server, home
        keys = server.credentials
        self.environment = clean_environment(
            HOME=str(home),
            PATH=f"{PROGRAMS}:{os.environ['PATH']}",
            AWS_ACCESS_KEY_ID=keys.access_key,
            AWS_SECRET_ACCESS_KEY=keys.secret_key,
            AWS_DEFAULT_REGION="us-east-1",
            RCLONE_CONFIG=str(home / "rclone.conf"),
            LC_ALL="C.UTF-8",
        )
        (home / "rclone.conf").write_text(
            f"[z]\ntype = s3\nprovider = Other\nendpoint = {server.endpoint}\n"
            f"access_key_id = {keys.access_key}\nsecret_access_key = {keys.secret_key}\n"
        )
        (home / ".s3cfg").write_text(
            f"[default]\naccess_key = {keys.access_key}\nsecret_key = {keys.secret_key}\nuse_https = False\n"
            f"host_base = 127.0.0.1:{server.s3_port}\nhost_bucket = 127.0.0.1:{server.s3_port}\n"
        )

    def run(self, *command: str, timeout_s: float = 100.0) -> str:
        """Standard output of a command that must succeed."""
        done = subprocess.run(
            command, env=self.environment, cwd=self.home, capture_output=True, text=True, timeout=timeout_s, check=False
        )
        assert done.returncode == 0, f"{' '.join(command)}\n{done.stdout[-2000:]}\n{done.stderr[-2000:]}"
        return done.stdout

    def aws(self, *arguments: str) -> str:
        """Run `aws --endpoint-url ... ARGUMENTS`."""
        return self.run(*preloaded("aws"), "--endpoint-url", self.server.endpoint, *arguments)

    def aws_v2(self, *arguments: str) -> str:
        """As `aws`, with version 2 of the CLI. It is not on PyPI, so it is fetched once from conda-forge."""
        program = fetch_from_conda_forge(AWS_CLI_V2) / "bin" / "aws"
        return self.run(str(program), "--endpoint-url", self.server.endpoint, *arguments)

    def rclone(self, *arguments: str) -> str:
        """Run `rclone ARGUMENTS` with the remote z:."""
        return self.run("rclone", "--retries", "1", *arguments)

    def s3cmd(self, *arguments: str) -> str:
        """Run `s3cmd ARGUMENTS`."""
        return self.run("s3cmd", "--no-progress", "-c", str(self.home / ".s3cfg"), *arguments)

    def s5cmd(self, *arguments: str) -> str:
        """Run `s5cmd ARGUMENTS`."""
        return self.run("s5cmd", "--endpoint-url", self.server.endpoint, "--retry-count", "0", *arguments)
