"""A real MinIO server on loopback, and its client `mc`. Both are conda-forge's, fetched once."""

import base64
import http.client
import subprocess
from pathlib import Path
from typing import Any

from tests.support.fetched import fetch_from_conda_forge
from tests.support.ports import free_port
from tests.support.server import clean_environment, sdk_client
from tests.support.waiting import eventually
from tests.support.wire.signer import Credentials

ROOT_KEYS = Credentials("minio-root", "minio-root-secret-0123456789")
KMS_KEY = "test-key"
"""The name of the server's one static KMS key."""
ALIAS = "minio"
"""The server's name in `mc` commands."""
RELEASES = ("2023.08.23.10.07.06", "2024.02.06.21.36.22", "2024.12.18.13.15.44", "2025.01.20.14.49.07")
"""Those that conda-forge serves."""


def mc_program() -> Path:
    """MinIO's command-line client."""
    return fetch_from_conda_forge("minio-client ==2025.08.13.08.35.41") / "bin" / "mc"


class MinioServer:
    """One drive in `directory`. Use it as a context manager; `stop` and `start` keep the data and the port.

    `arguments`: of `minio server`; change them before the start for other drives or flags."""

    def __init__(self, directory: Path, release: str = RELEASES[-1], **settings: str) -> None:
        self._release = release
        self._settings = settings
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.arguments = ["drive"]
        self.port = free_port()
        self.endpoint = f"http://127.0.0.1:{self.port}"
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> "MinioServer":
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Returns when the server accepts writes."""
        program = fetch_from_conda_forge(f"minio-server =={self._release}") / "bin" / "minio"
        environment = clean_environment(
            HOME=str(self.directory),
            MINIO_ROOT_USER=ROOT_KEYS.access_key,
            MINIO_ROOT_PASSWORD=ROOT_KEYS.secret_key,
            MINIO_KMS_SECRET_KEY=f"{KMS_KEY}:{base64.b64encode(bytes(range(32))).decode()}",
            MINIO_BROWSER="off",
            MINIO_UPDATE="off",
            MINIO_CI_CD="on",  # accepts a drive on the root file system
        )
        environment = {name: value for name, value in (environment | self._settings).items() if value}
        command = [program, "server", "--quiet", "--address", f"127.0.0.1:{self.port}", *self.arguments]
        with (self.directory / "log").open("ab") as log:
            self._process = subprocess.Popen(command, cwd=self.directory, env=environment, stdout=log, stderr=log)
        if not eventually(self._is_ready):
            self.stop()
            raise AssertionError(f"MinIO did not start:\n{(self.directory / 'log').read_text()}")

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def client(self, credentials: Credentials = ROOT_KEYS, **options: Any) -> Any:
        """A boto3 client."""
        return sdk_client(
            "s3",
            endpoint_url=self.endpoint,
            region_name="us-east-1",
            aws_access_key_id=credentials.access_key,
            aws_secret_access_key=credentials.secret_key,
            **options,
        )

    def mc(self, *words: str) -> str:
        """The output of `mc ...`, run in `directory` as root. Fails the test if the command fails."""
        host = f"http://{ROOT_KEYS.access_key}:{ROOT_KEYS.secret_key}@127.0.0.1:{self.port}"
        environment = clean_environment(HOME=str(self.directory), MC_UPDATE="off", **{f"MC_HOST_{ALIAS}": host})
        done = subprocess.run(
            [mc_program(), *words], cwd=self.directory, env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"mc {' '.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout

    def _is_ready(self) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=5)
        try:
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()
