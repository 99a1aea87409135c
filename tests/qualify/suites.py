"""The suites that CI does not run, and what each of them requires."""

import os
import re
import shlex
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from deploy.needs import PATH, PYTHONS
from tests.chaos.upgrade import releases
from tests.support.server import ROOT

PYTHON = shlex.quote(sys.executable)


class Suite(NamedTuple):
    """A shell command. `programs`, `paths` and `free_gb` of temporary space: what it needs, and cannot install."""

    name: str
    command: str
    needs_root: bool = False
    programs: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()
    free_gb: int = 0

    @property
    def family(self) -> str:
        """A long suite is divided into parts, named FAMILY/PART, so that an interruption loses little."""
        return self.name.partition("/")[0]

    def obstacle(self) -> str:
        """Why the suite cannot run on this machine; "" if it can."""
        missing = ["root"] if self.needs_root and os.geteuid() else []
        missing += [each for each in self.programs if not shutil.which(each, path=PATH)]
        missing += [each for each in self.paths if not Path(each).exists()]
        if shutil.disk_usage(tempfile.gettempdir()).free < self.free_gb * 10**9:
            missing.append(f"{self.free_gb} GB of free space")
        return f"needs {', '.join(missing)}" if missing else ""


def _on_python(version: str) -> Suite:
    """The quick tests in a clone, with conda-forge's build of that version."""
    fetch = f"from tests.support.fetched import fetch_from_conda_forge as f; print(f('python ={version}'))"
    clone = 'work=$(mktemp -d) && trap \'rm -rf "$work"\' EXIT && git clone --quiet . "$work"'
    home = f'home=$({PYTHON} -c "{fetch}")'
    return Suite(f"python/{version}", f'{clone} && {home} && make -C "$work" test PYTHON="$home/bin/python"')


def _make_variable(name: str) -> list[str]:
    (value,) = re.findall(rf"^{name} [?:]= (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)
    return value.split()


def _rollouts() -> Iterator[Suite]:
    for file in sorted(ROOT.glob("tests/rollout/test_*.py")):
        if (part := file.stem.removeprefix("test_")) != "minio_image":  # the suite `setups`
            yield Suite(f"rollout/{part}", f"make rollout TESTS={file.relative_to(ROOT)}", needs_root=True)


def _scales() -> Iterator[Suite]:
    for module in _make_variable("SCALE"):
        part = module.partition(".")[2]
        free_gb = {"starts": 50, "checkpoints": 10}.get(part, 0)
        yield Suite(f"scale/{part}", f"make scale SCALE={module}", needs_root=True, free_gb=free_gb)


def all_suites(s3_tests: str) -> list[Suite]:
    """The suites in their order. `s3_tests`: the path of a checkout of ceph/s3-tests."""
    modules = {
        **{
            f"upgrade/{shape}-{version}": f"chaos.upgrade --release {commit}{options}"
            for version, commit in releases.COMMITS.items()
            for shape, options in (("server", " --single"), ("cluster", ""))
        },
        "upgrade/filled": "chaos.upgrade --single --keys 1000",
        "secrets/nodes": "chaos.upgrade.credentials",
        "secrets/members": "chaos.upgrade.member_secret",
        **{
            f"accidents/{at}-{at + 24}": f"chaos.accidents --first {at} --seeds 25 --jobs 2" for at in range(1, 101, 25)
        },
        **{f"operators/{at}-{at + 19}": f"chaos.operators {{{at}..{at + 19}}}" for at in range(1, 121, 20)},
        **{
            f"churn/{layout}-{kind}": f"chaos.churn {layout} {kind}"
            for layout in ("disk", "disks", "cluster")
            for kind in ("ext4", "xfs", "btrfs")
            if layout != "cluster" or kind == "xfs"
        },
        "failovers": "chaos.database --seeds 6",
        "soak/disks": "soak disks",
        "soak/cluster": "soak hosts",
    }
    # The default output is a page of the manual, and a changed checkout would end the qualification.
    conformance = f"{PYTHON} -m tests.integration.s3_tests {shlex.quote(s3_tests)} --output build/s3-tests.md"
    return [
        *map(_on_python, PYTHONS),
        Suite("lowest-versions", f"{PYTHON} -m tests.qualify.lowest"),
        *(Suite(f"mysql/{version}", f"make mysql MYSQL={version}") for version in _make_variable("MYSQL")),
        *(Suite(target, f"make {target}") for target in ("kubernetes", "sources")),
        Suite("vitess", "make vitess", programs=("go",)),
        Suite("sdks", "make sdks", programs=("npm", "go", "javac", "mvn")),
        Suite("s3-tests", conformance, paths=(s3_tests,)),
        Suite("chaos", "make chaos SEEDS=5"),
        *(Suite(target, f"make {target}", needs_root=True) for target in ("brokers", "providers", "setups")),
        *_rollouts(),
        *_scales(),
        *(Suite(name, f"{PYTHON} -u -m tests.{module}", needs_root=True) for name, module in modules.items()),
    ]
