"""The wheel and a local git URL install without a compiler, with dependencies from the package index, and serve."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.rollout.hosts import call
from tests.support.payloads import MIB, noise
from tests.support.server import ROOT, Server, clean_environment

pytestmark = pytest.mark.timeout(1800)


def run(*command: str | Path, **variables: str) -> None:
    environment = clean_environment(PYTHONPATH="", **variables)
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"


@pytest.fixture(params=["wheel", "git"])
def package(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """The argument of `pip install`. The URL installs the last commit."""
    if request.param == "git":
        return f"git+{ROOT.as_uri()}@{call('git', '-C', ROOT, 'rev-parse', 'HEAD').strip()}"
    run(sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", tmp_path / "dist", ROOT)
    [wheel] = (tmp_path / "dist").iterdir()
    return str(wheel)


def test_package_installs_without_a_compiler_and_serves_aws_cli(package: str, tmp_path: Path) -> None:
    programs = tmp_path / "venv/bin"
    run(sys.executable, "-m", "venv", programs.parent)
    (programs / "git").symlink_to(shutil.which("git"))
    # pip's cache and a directory of wheels could supply what a compiler has built earlier.
    pip = (programs / "pip", "install", "--quiet", "--no-cache-dir")
    run(*pip, package, PATH=str(programs), CC="/bin/false", CXX="/bin/false", PIP_FIND_LINKS="")

    sent = tmp_path / "sent"
    sent.write_bytes(noise(20 * MIB))
    zapfs = (str(programs / "zapfs"),)
    with Server(tmp_path / "data", dev=True, zapfs=zapfs, cwd=tmp_path, environment={"PYTHONPATH": ""}) as server:
        aws = (Path(sys.executable).with_name("aws"), f"--endpoint-url={server.endpoint}", "--region=us-east-1", "s3")
        credentials = {
            "AWS_ACCESS_KEY_ID": server.credentials.access_key,
            "AWS_SECRET_ACCESS_KEY": server.credentials.secret_key,
        }
        for words in (("mb", "s3://first"), ("cp", sent, "s3://first/"), ("cp", "s3://first/sent", tmp_path / "got")):
            run(*aws, *words, **credentials)
    assert (tmp_path / "got").read_bytes() == sent.read_bytes()
