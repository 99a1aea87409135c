"""MinIO's JavaScript, Go and Java SDKs make the same calls against MinIO and ZapFS. CI runs the Python SDK."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.environment import user_proxies
from tests.support.minio.minio_server import ROOT_KEYS
from tests.support.minio.parity import assert_same_outcomes, running_pair
from tests.support.namespaces import outer_network

pytestmark = pytest.mark.timeout(1200)
SDKS = {
    "javascript": ("npm install --prefix . --ignore-scripts --no-audit minio@8.0.7", "node calls.mjs"),
    "go": (
        "go mod init calls && go get github.com/minio/minio-go/v7@v7.0.100 && go build -mod=mod calls.go",
        "./calls",
    ),
    "java": ("mvn -q -B dependency:copy-dependencies -DoutputDirectory=lib", "java -cp lib/* Calls.java"),
}


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with running_pair(tmp_path_factory.mktemp("sdks")) as both:
        yield both


@pytest.mark.parametrize("language", SDKS)
def test_sdk_has_the_same_outcomes(pair, tmp_path, language):
    (install, command), place = SDKS[language], shutil.copytree(Path(__file__).parent / "programs", tmp_path / "sdk")
    with user_proxies(), outer_network():
        subprocess.run(["sh", "-c", install], cwd=place, check=True)

    def outcomes(side):
        arguments = [*command.split(), str(side.port), ROOT_KEYS.access_key, ROOT_KEYS.secret_key]
        return dict(line.split("\t") for line in subprocess.check_output(arguments, cwd=place, text=True).splitlines())

    assert_same_outcomes(outcomes(pair.minio), outcomes(pair.zapfs))
