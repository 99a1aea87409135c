"""The tools of a release: the soak test's verdict, the distributed files and the workflow."""

import json
import re
import shutil
import subprocess
import sys
import tarfile

import pytest

from deploy import dist
from tests.qualify.suites import default_suites
from tests.soak import resources
from tests.support.fetched import fetch_from_conda_forge
from tests.support.server import ROOT


def test_the_soak_test_distinguishes_a_slow_leak_from_a_warm_up():
    samples = [dict.fromkeys(resources.GROWTH_MAX, min(minute, 15)) | {"threads": 100 + minute} for minute in range(60)]
    assert [name for name, _, is_level in resources.trends(samples) if not is_level] == ["threads"]


@pytest.mark.parametrize("built", ["arm64", "amd64"])
def test_images_of_another_architecture_are_checked_and_named_after_it(tmp_path, monkeypatch, built):
    commands = []
    monkeypatch.setattr(dist, "run", lambda *command: commands.append(command) or f"{built}\n")
    if built != "arm64":
        with pytest.raises(SystemExit, match="built for amd64"):
            dist.build_images(tmp_path, "1", "docker", [], "arm64")
        return
    dist.build_images(tmp_path, "1", "docker", [], "arm64")
    assert all("--platform=linux/arm64" in command for command in commands if command[1] != "save")
    assert (tmp_path / "zapfs-image-arm64-1.cdx.json").exists()


def test_native_images_are_not_built_on_the_base_image_of_the_other_architecture(tmp_path, monkeypatch):
    commands = []
    monkeypatch.setattr(dist, "native_architecture", lambda: "amd64")
    monkeypatch.setattr(dist, "run", lambda *command: commands.append(command) or "arm64\n")
    with pytest.raises(SystemExit, match="built for arm64, not for amd64"):
        dist.build_images(tmp_path, "1", "podman", [])
    assert "--platform=linux/amd64" in commands[0]


@pytest.mark.system
def test_the_package_has_checksums_and_a_bill_of_materials(tmp_path):
    dist.build_package(tmp_path, "1")
    dist.write_checksums(tmp_path)
    assert subprocess.check_output(["sha256sum", "--check", "SHA256SUMS"], cwd=tmp_path, text=True).count(": OK") == 3
    components = json.loads((tmp_path / "zapfs-1.cdx.json").read_text())["components"]
    assert {"pkg:pypi/flask", "pkg:pypi/pydantic-core"} <= {each["purl"].partition("@")[0] for each in components}


@pytest.mark.system
def test_the_source_archive_omits_the_secrets_of_a_compose_cluster(tmp_path):
    tracked = subprocess.check_output(["git", "ls-files", "deploy"], cwd=ROOT, text=True).split()
    for name in (*tracked, "pyproject.toml", "requirements.txt", "README.md", "LICENSE"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    subprocess.run(["sh", tmp_path / "deploy/docker/make-secrets"], check=True)
    subprocess.run([sys.executable, "-m", "hatchling", "build", "--target", "sdist"], cwd=tmp_path, check=True)
    with tarfile.open(next(tmp_path.glob("dist/*.tar.gz"))) as archive:
        assert {name.partition("/")[2] for name in archive.getnames() if "/deploy/" in name} == set(tracked)


@pytest.mark.system
def test_the_workflow_passes_actionlint():
    program = fetch_from_conda_forge("actionlint ==1.7.12") / "bin/actionlint"
    done = subprocess.run(
        [program, *ROOT.glob(".github/workflows/*")], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def test_the_workflow_and_the_default_qualification_run_every_part_of_the_system_tests():
    in_workflow = re.findall(r"make test-system PART=\S+", (ROOT / ".github/workflows/ci.yml").read_text())
    assert in_workflow == [
        f"make test-system PART={number + 1}/{len(in_workflow)}" for number in range(len(in_workflow))
    ]
    commands = [suite.command for suite in default_suites("") if suite.family == "test-system"]
    assert [command.removeprefix("SKIPS_FAIL=1 ") for command in commands] == in_workflow != []
