"""ZapFS installed into an environment of its own, outside any checkout, serves in every role.

Nothing is fetched: the environment finds the packages of requirements.txt, and no others, among those of the tests.
"""

import subprocess
import sys
from collections.abc import Sequence
from importlib.metadata import distribution
from pathlib import Path

import pytest

from app.runtime import manual
from tests.support.cluster.local_cluster import client, members, running
from tests.support.server import ROOT, Server, clean_environment

BUILDING = ("hatchling", "packaging", "pathspec", "pluggy", "trove-classifiers")
PIP = ("-m", "pip", "--quiet", "--disable-pip-version-check", "--no-input")


def run(command: Sequence[str | Path], cwd: Path, **variables: str) -> str:
    """Its standard output; the test fails with the command."""
    environment = clean_environment(**variables)
    done = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}"
    return done.stdout


def link(packages: Sequence[str], directory: Path) -> Path:
    """Let `directory` have these packages, as they are installed for the tests."""
    directory.mkdir()
    for package in packages:
        here = distribution(package)
        for top in {file.parts[0] for file in here.files or ()} - {"..", "__pycache__"}:
            if not (directory / top).exists():
                (directory / top).symlink_to(Path(str(here.locate_file(top))))
    return directory


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """What pip takes: a wheel, the source archive, and a git repository with the files of this checkout."""
    directory = tmp_path_factory.mktemp("built")
    run([sys.executable, "-m", "hatchling", "build", "-d", directory], ROOT)
    repository = directory / "zapfs.git"
    git = ["git", "--git-dir", repository, "--work-tree", ROOT, "-c", "user.name=test", "-c", "user.email=test@test"]
    for words in ("init --quiet", "add .", "commit --quiet --message everything"):
        run([*git, *words.split()], ROOT, GIT_CONFIG_GLOBAL="/dev/null")
    wheel, source = (str(next(directory.glob(name))) for name in ("*.whl", "*.tar.gz"))
    return {"wheel": wheel, "source": source, "git": f"git+file://{repository}"}


@pytest.fixture(scope="module", params=["wheel", "git"])
def installed(request: pytest.FixtureRequest, built: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The environment that pip installed it into."""
    directory = tmp_path_factory.mktemp("installed")
    environment = directory / "an environment"
    run([sys.executable, "-m", "venv", "--without-pip", environment], directory)
    lines = (ROOT / "requirements.txt").read_text().splitlines()
    needed = link([line.partition("==")[0] for line in lines if "==" in line], directory / "needed")
    (site_packages(environment) / "needed.pth").write_text(f"{needed}\n")
    building = link(BUILDING, directory / "building")
    pip = [sys.executable, *PIP, "--python", environment, "install", "--no-index", "--no-build-isolation"]
    run([*pip, built[request.param]], directory, PYTHONPATH=str(building))
    return environment


def site_packages(environment: Path) -> Path:
    return next(environment.glob("lib/python*/site-packages"))


def test_the_source_archive_builds_the_same_wheel(built: dict[str, str], tmp_path: Path) -> None:
    pip = [sys.executable, *PIP, "wheel", "--no-index", "--no-build-isolation", "--no-deps"]
    run([*pip, "--wheel-dir", tmp_path, built["source"]], tmp_path)
    wheel = Path(built["wheel"])
    assert (tmp_path / wheel.name).read_bytes() == wheel.read_bytes()


def test_an_environment_gets_the_package_zapfs_and_nothing_else(installed: Path) -> None:
    version = run([installed / "bin/zapfs", "--version"], installed).split()[1]
    found = {path.name for path in site_packages(installed).iterdir()}
    assert found == {"needed.pth", "zapfs", f"zapfs-{version}.dist-info"}


def test_installation_has_the_whole_manual(installed: Path) -> None:
    assert all((site_packages(installed) / "zapfs" / name).exists() for name in manual.files())
    assert run([installed / "bin/zapfs", "man", "docs/recovery.md#previews"], installed).startswith("## Previews\n")


def test_installation_has_the_alert_rules_and_the_dashboards(installed: Path) -> None:
    for path in [*ROOT.glob("deploy/prometheus/*.yml"), *ROOT.glob("deploy/grafana/*.json")]:
        assert (installed / "share/zapfs" / path.relative_to(ROOT / "deploy")).read_bytes() == path.read_bytes()


def test_installed_server_persists_objects(installed: Path, tmp_path: Path) -> None:
    program = (str(installed / "bin/zapfs"),)
    with Server(tmp_path / "data", dev=True, zapfs=program, cwd=tmp_path) as server:
        assert server.raw().call("PUT", "/kept").status == 200
        assert server.raw().call("PUT", "/kept/object", b"body").status == 200
        assert server.raw().call("GET", "/kept/object").body == b"body"
        server.stop()


@pytest.mark.cluster
def test_every_installed_role_starts(installed: Path, tmp_path: Path) -> None:
    root = tmp_path / "a cluster"
    with running(root, zapfs=(str(installed / "bin/zapfs"),), cwd=tmp_path) as process:
        lines = [Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ") for pid in members(root)]
        assert {line.partition(" -m ")[0] for line in lines} == {str(installed / "bin/python")}
        assert {"manager", "metadata", "file"} <= {word for line in lines for word in line.split()}
        assert client(root).call("PUT", "/kept").status == 200
        assert client(root).call("PUT", "/kept/object", b"body").status == 200
        assert client(root).call("GET", "/kept/object").body == b"body"
        process.terminate()
        assert process.wait(60) == 0


def test_the_documented_pytest_fixture_serves_a_project_with_its_own_app_package(installed, tmp_path) -> None:
    example = (
        (ROOT / "docs/reference/using.md")
        .read_text()
        .partition("with pytest\n")[2]
        .split("```")[1]
        .removeprefix("python")
    )
    (tmp_path / "test_example.py").write_text(example)
    (tmp_path / "app.py").write_text("raise ImportError('this module belongs to the project')")
    path = f"{link(['pytest', 'pluggy', 'iniconfig', 'Pygments'], tmp_path / 'tools')}:{tmp_path}"
    command = [installed / "bin/python", "-m", "pytest", "test_example.py", "--basetemp", tmp_path / "temporary"]
    assert "1 passed" in run(command, tmp_path, PYTHONPATH=path, ZAPFS_DEVICES=str(tmp_path / "production"))
    assert not (tmp_path / "production").exists()
