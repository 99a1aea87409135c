"""A real MinIO and a ZapFS server with `minio_compatibility`, for tests that do the same with both.

Both have the same root credentials, and the same alias in `mc` commands.
"""

import json
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.minio.minio_server import ROOT_KEYS, MinioServer, mc_program
from tests.support.server import Server, clean_environment, sdk_client
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials

ALIAS = "store"
"""The server's name in `mc` commands."""
MC_SECONDS_MAX = 90


@dataclass(frozen=True)
class Side:
    """The clients of one server. `directory`: the home and working directory of `mc`."""

    name: str
    port: int
    directory: Path

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def mc_environment(self, keys: Credentials = ROOT_KEYS) -> dict[str, str]:
        """The environment in which `mc` is on the path, and ALIAS is this server."""
        self.directory.mkdir(parents=True, exist_ok=True)
        host = f"http://{keys.access_key}:{keys.secret_key}@127.0.0.1:{self.port}"
        environment = clean_environment(HOME=str(self.directory), MC_UPDATE="off", **{f"MC_HOST_{ALIAS}": host})
        return environment | {"PATH": f"{mc_program().parent}:{environment['PATH']}"}

    def run(self, *command: str, keys: Credentials = ROOT_KEYS) -> "subprocess.CompletedProcess[str]":
        """Run `mc ...`, or a script that calls it, to its end."""
        return subprocess.run(
            command,
            env=self.mc_environment(keys),
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=MC_SECONDS_MAX,
            check=False,
        )

    def mc(self, *words: str, keys: Credentials = ROOT_KEYS) -> str:
        """The output of `mc ...`. Fails the test if the command fails."""
        done = self.run("mc", *words, keys=keys)
        assert done.returncode == 0, f"{self.name}: mc {' '.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout

    def mc_json(self, *words: str, keys: Credentials = ROOT_KEYS) -> list[Any]:
        """The documents that `mc --json ...` prints."""
        return [json.loads(line) for line in self.mc("--json", *words, keys=keys).splitlines() if line.strip()]

    def boto3(self, keys: Credentials = ROOT_KEYS, service: str = "s3", **options: Any) -> Any:
        """A boto3 client."""
        signing = {"aws_access_key_id": keys.access_key, "aws_secret_access_key": keys.secret_key}
        return sdk_client(service, **{"endpoint_url": self.endpoint, "region_name": "us-east-1", **signing, **options})

    def sdk(self, keys: Credentials = ROOT_KEYS, **options: Any) -> Any:
        """minio-py's S3 client."""
        from minio import Minio

        signing = {"access_key": keys.access_key, "secret_key": keys.secret_key}
        return Minio(endpoint=f"127.0.0.1:{self.port}", secure=False, **{**signing, **options})

    def admin_sdk(self, keys: Credentials = ROOT_KEYS) -> Any:
        """minio-py's admin client."""
        from minio import MinioAdmin
        from minio.credentials import StaticProvider

        provider = StaticProvider(keys.access_key, keys.secret_key)
        return MinioAdmin(endpoint=f"127.0.0.1:{self.port}", credentials=provider, secure=False)

    def raw(self, keys: Credentials = ROOT_KEYS) -> RawClient:
        """A client of hand-made requests."""
        return RawClient("127.0.0.1", self.port, keys)


class Pair(NamedTuple):
    """A MinIO server and a ZapFS server to compare. `server`: the process behind `zapfs`."""

    minio: Side
    zapfs: Side
    server: Server

    def same(self, script: Callable[[Side], Any]) -> Any:
        """Run the script against MinIO, then against ZapFS. Returns its result, which must be equal for both."""
        expected, found = script(self.minio), script(self.zapfs)
        assert found == expected, f"MinIO: {expected!r}\nZapFS: {found!r}"
        return found


@contextmanager
def running_pair(directory: Path, of_minio: Mapping[str, str] = {}, **environment: str) -> Iterator[Pair]:
    """Both servers, for a fixture of module scope. `of_minio`, `environment`: further settings of each."""
    settings = {"ZAPFS_MINIO_COMPATIBILITY": "true", **environment}
    with (
        MinioServer(directory / "minio", **of_minio) as minio,
        Server(directory / "zapfs", workers=1, credentials=ROOT_KEYS, environment=settings) as server,
    ):
        yield Pair(
            Side("MinIO", minio.port, directory / "minio-client"),
            Side("ZapFS", server.s3_port, directory / "zapfs-client"),
            server,
        )


REFUSED_CALLS = {
    *("make bucket again", "missing key", "stat in a missing bucket", "if-none-match any", "remove bucket tags"),
    *("remove lifecycle", "remove policy", "remove a retained version", "remove a bucket with objects"),
}
DOCUMENTED_DIFFERENCES = {"remove a retained version": "error AccessDenied"}
"""ZapFS's outcomes that docs/reference/minio.md lists."""


def assert_same_outcomes(of_minio: Mapping[str, str], of_zapfs: Mapping[str, str]) -> None:
    """Compare the calls of an SDK by name. A call that fails at both servers by mistake would prove nothing."""
    assert "remove bucket" in of_minio
    unplanned = {name: text for name, text in of_minio.items() if text.startswith("error") != (name in REFUSED_CALLS)}
    expected = {**of_minio, **DOCUMENTED_DIFFERENCES}
    different = {name: (text, of_zapfs.get(name)) for name, text in expected.items() if text != of_zapfs.get(name)}
    assert not unplanned | different, "\n".join(map(str, (unplanned | different).items()))
