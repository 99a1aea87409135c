"""The suites that CI does not run, and what each of them requires."""

import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

from deploy.needs import PATH, PYTHONS

PYTHON = shlex.quote(sys.executable)
LATEST_RELEASE = "2162e517"


class Suite(NamedTuple):
    """A shell command. `programs` and `paths`: what it needs, and does not install itself."""

    name: str
    command: str
    needs_root: bool = False
    programs: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()

    def obstacle(self) -> str:
        """Why the suite cannot run on this machine; "" if it can."""
        missing = ["root"] if self.needs_root and os.geteuid() else []
        missing += [each for each in self.programs if not shutil.which(each, path=PATH)]
        missing += [each for each in self.paths if not Path(each).exists()]
        return f"needs {', '.join(missing)}" if missing else ""


def _on_python(version: str) -> Suite:
    """The quick tests in a clone, with conda-forge's build of that version."""
    fetch = f"from tests.support.fetched import fetch_from_conda_forge as f; print(f('python ={version}'))"
    clone = 'work=$(mktemp -d) && trap \'rm -rf "$work"\' EXIT && git clone --quiet . "$work"'
    home = f'home=$({PYTHON} -c "{fetch}")'
    return Suite(f"python-{version}", f'{clone} && {home} && make -C "$work" test PYTHON="$home/bin/python"')


def all_suites(s3_tests: str) -> list[Suite]:
    """The suites in their order. `s3_tests`: the path of a checkout of ceph/s3-tests."""
    modules = {
        "upgrade-server": f"chaos.upgrade --release {LATEST_RELEASE} --single",
        "upgrade-cluster": f"chaos.upgrade --release {LATEST_RELEASE}",
        "node-secrets": "chaos.upgrade.credentials",
        "member-secrets": "chaos.upgrade.member_secret",
        "accidents": "chaos.accidents --seeds 100 --jobs 2",
        "failovers": "chaos.database --seeds 6",
        "soak-disks": "soak disks",
        "soak-cluster": "soak hosts",
    }
    as_root = ("brokers", "providers", "rollout", "setups", "operators", "scale")
    return [
        *map(_on_python, PYTHONS),
        *(Suite(target, f"make {target}") for target in ("mysql", "kubernetes", "sources")),
        Suite("vitess", "make vitess", programs=("vtcombo",)),
        Suite("sdks", "make sdks", programs=("npm", "go", "javac", "mvn")),
        Suite("s3-tests", f"make s3-tests SUITE={shlex.quote(s3_tests)}", paths=(s3_tests,)),
        Suite("chaos", "make chaos SEEDS=5"),
        *(Suite(target, f"make {target}", needs_root=True) for target in as_root),
        *(Suite(name, f"{PYTHON} -u -m tests.{module}", needs_root=True) for name, module in modules.items()),
    ]
