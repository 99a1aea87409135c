"""The images that the nodes run, built by podman without a registry and kept in the cache directory of the tests.

The Dockerfile is run once for each set of dependencies. The current source is a last layer, so that a change of it
takes seconds.
"""

import hashlib
import os
import shutil
import subprocess
import tempfile
import tomllib
from pathlib import Path
from typing import Final

from deploy.needs import cache_directory
from tests.chaos.upgrade.releases import COMMITS
from tests.rollout.engine import CONTAINERS, STORAGE
from tests.support.server import ROOT

HOME: Final = cache_directory() / "kubernetes-images"
REPOSITORY: Final = "localhost/zapfs"
PAUSE: Final = "localhost/pause:1"
RELEASED: Final = list(COMMITS)[-1]
CURRENT: Final = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
_TARGETS: Final = {"zapfs": REPOSITORY, "database": f"{REPOSITORY}-database"}
_BUILD: Final = ("build", "--network=host", "--pull=never", "--format=docker", "--layers")
_SOURCES: Final = ("app", "roles", "migrations", "wsgi.py", "gunicorn.conf.py")
_TRUSTED: Final = Path("/usr/local/share/ca-certificates")  # for package registries behind a proxy
# With MariaDB in the base, all images share their largest layer.
_BASE: Final = """\
FROM localhost/minbase
RUN update-ca-certificates && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        python3 curl wget mariadb-server galera-4 mariadb-backup socat openssl iproute2 \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/* && find /var/lib/mysql -mindepth 1 -delete
"""
_PACKAGE: Final = "/opt/zapfs/.venv/lib/python3.11/site-packages/zapfs"
_CURRENT: Final = f"""\
ARG DEPENDENCIES
FROM localhost/debian AS source
COPY source {_PACKAGE}
RUN python3 -m compileall -q {_PACKAGE}
FROM $DEPENDENCIES
COPY --from=source {_PACKAGE} {_PACKAGE}
COPY start_database.py /opt/zapfs/
"""


def released_tree() -> Path:
    """The source of the previous release, including its chart."""
    tree = HOME / RELEASED
    if not tree.exists():
        HOME.mkdir(parents=True, exist_ok=True)
        part = Path(tempfile.mkdtemp(dir=HOME))
        archive = subprocess.run(["git", "archive", COMMITS[RELEASED]], cwd=ROOT, capture_output=True, check=True)
        subprocess.run(["tar", "--extract"], cwd=part, input=archive.stdout, check=True)
        part.rename(tree)
    return tree


def build(catatonit: Path) -> list[str]:
    """Build what is missing or outdated, and return the names of all images."""
    HOME.mkdir(parents=True, exist_ok=True)
    (HOME / "storage.conf").write_text(STORAGE.format(HOME))
    (HOME / "containers.conf").write_text(CONTAINERS.format(HOME))
    with tempfile.TemporaryDirectory(dir=HOME) as directory:
        work = Path(directory)
        if not identifier(PAUSE):
            _run("tar", "--create", "--file", work / "pause.tar", "--directory", catatonit.parent, catatonit.name)
            podman("import", "--change", 'ENTRYPOINT ["/catatonit","-P"]', work / "pause.tar", PAUSE)
        if not identifier("localhost/debian"):
            _build_base(work)
        _build_tree(released_tree(), RELEASED)
        _build_current(work)
    return [PAUSE, *(f"{name}:{tag}" for tag in (RELEASED, CURRENT) for name in _TARGETS.values())]


def identifier(image: str) -> str:
    """The ID of an image; empty if it does not exist."""
    lines = podman("images", "--no-trunc", "--format={{.Repository}}:{{.Tag}} {{.ID}}").splitlines()
    return dict(line.split() for line in lines).get(image if ":" in image else f"{image}:latest", "")


def podman(*words: str | Path) -> str:
    return _run("podman", *words)


def _run(*command: str | Path) -> str:
    own = {"CONTAINERS_STORAGE_CONF": str(HOME / "storage.conf"), "CONTAINERS_CONF": str(HOME / "containers.conf")}
    done = subprocess.run(command, env=os.environ | own, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command} exited with {done.returncode}: {(done.stdout + done.stderr)[-4000:]}"
    return done.stdout


def _build_base(work: Path) -> None:
    root = work / "root"
    if not identifier("localhost/minbase"):
        _run("debootstrap", "--variant=minbase", "--include=ca-certificates", "bookworm", root)
        if _TRUSTED.exists():
            shutil.copytree(_TRUSTED, root / _TRUSTED.relative_to("/"), dirs_exist_ok=True)
        _run("tar", "--create", "--file", work / "root.tar", "--directory", root, "--exclude=*.deb", ".")
        podman("import", work / "root.tar", "localhost/minbase")
    context = work / "base"
    context.mkdir()
    (context / "Dockerfile").write_text(_BASE)
    podman(*_BUILD, "--tag=localhost/debian", context)


def _build_tree(tree: Path, tag: str) -> None:
    dockerfile = tree / "deploy" / "docker" / "Dockerfile"
    for target, name in _TARGETS.items():
        if not identifier(f"{name}:{tag}"):
            options = ("--build-arg=BASE=localhost/debian", f"--target={target}", f"--tag={name}:{tag}")
            podman(*_BUILD, *options, f"--file={dockerfile}", f"--ignorefile={dockerfile}.dockerignore", tree)


def _build_current(work: Path) -> None:
    inputs = b"".join((ROOT / name).read_bytes() for name in ("deploy/docker/Dockerfile", "requirements.txt"))
    tag = f"{CURRENT}-{hashlib.sha256(inputs).hexdigest()[:12]}"
    _build_tree(ROOT, tag)
    context = work / "current"
    (context / "source").mkdir(parents=True)
    _run("tar", "--create", "--file", work / "source.tar", "--directory", ROOT, "--exclude=__pycache__", *_SOURCES)
    _run("tar", "--extract", "--file", work / "source.tar", "--directory", context / "source")
    shutil.copy(ROOT / "deploy" / "docker" / "start_database.py", context)
    (context / "Dockerfile").write_text(_CURRENT)
    for name in _TARGETS.values():
        podman(*_BUILD, f"--build-arg=DEPENDENCIES={name}:{tag}", f"--tag={name}:{CURRENT}", context)
