"""Runs quick tests with the lowest version of each dependency that the wheel accepts.

The clients of the integration tests keep their pins, because they use newer features of boto3 than the server does.
Arguments are passed to pytest.
"""

import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

from tests.support.server import ROOT, SERVER_PYTHON_VARIABLE

WITH_SERVERS = ("tests/integration", "tests/released")
IN_PROCESS = ("tests/unit", "tests/contract")
NEED_PINNED_BOTOCORE = (  # their reference is its service model or its signer
    "tests/unit/test_iam_coverage.py",
    "tests/unit/test_s3_coverage.py",
    "tests/unit/core/auth/test_sigv4.py",
)


def declared_dependencies() -> list[Requirement]:
    return list(map(Requirement, tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]))


def lowest_pin(dependency: Requirement) -> str:
    (version,) = (bound.version for bound in dependency.specifier if bound.operator in (">=", "=="))
    return f"{dependency.name}=={version}"


def main() -> int:
    tools = [line for line in (ROOT / "tests/requirements-quick.txt").read_text().splitlines() if "==" in line]
    with tempfile.TemporaryDirectory(prefix="zapfs-lowest-") as environment:
        python = Path(environment, "bin/python")
        subprocess.run([sys.executable, "-m", "venv", environment], check=True)
        packages = [*map(lowest_pin, declared_dependencies()), *tools, "--editable", ROOT]
        subprocess.run([python, "-m", "pip", "install", "--quiet", "--prefer-binary", *packages], check=True)
        pytest = ["-m", "pytest", "--suite", "quick", "-n", "3", *sys.argv[1:]]
        variables = os.environ | {SERVER_PYTHON_VARIABLE: str(python)}
        with_servers = subprocess.call([sys.executable, *pytest, *WITH_SERVERS], cwd=ROOT, env=variables)
        ignored = [f"--ignore={module}" for module in NEED_PINNED_BOTOCORE]
        in_process = subprocess.call([python, *pytest, *ignored, *IN_PROCESS], cwd=ROOT)
    return with_servers or in_process


if __name__ == "__main__":
    sys.exit(main())
