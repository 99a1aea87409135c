"""Helm, and the chart's manifests: `python -m tests.support.helm` prints where the program is.

It is conda-forge's, downloaded once, so that everybody sees the same messages.
"""

import os
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from tests.support.fetched import fetch_from_conda_forge
from tests.support.server import ROOT

CHART = ROOT / "deploy" / "helm" / "zapfs"


def program() -> str:
    """The path of `helm`, fetched now if need be."""
    return str(fetch_from_conda_forge("kubernetes-helm ==4.2.0") / "bin" / "helm")


def run(*words: str, kubeconfig: Path | None = None) -> "subprocess.CompletedProcess[str]":
    """Run `helm ...`, without the user's configuration. It reaches no cluster but that of `kubeconfig`."""
    with tempfile.TemporaryDirectory() as home:
        environment = os.environ | {"HOME": home, "KUBECONFIG": str(kubeconfig or f"{home}/none")}
        return subprocess.run([program(), *words], env=environment, capture_output=True, text=True, check=False)


def template(values: Mapping[str, Any], *options: str) -> "subprocess.CompletedProcess[str]":
    """Run `helm template` with a file of these values."""
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        yaml.safe_dump(dict(values), file)
        file.flush()
        return run("template", "zapfs", str(CHART), "--namespace", "storage", "--values", file.name, *options)


def manifests(values: Mapping[str, Any] | None = None, *options: str) -> list[dict[str, Any]]:
    """What the chart makes of these values."""
    done = template(values or {}, *options)
    assert done.returncode == 0, done.stderr
    return [each for each in yaml.load_all(done.stdout, yaml.CSafeLoader) if each]


if __name__ == "__main__":
    print(program())
