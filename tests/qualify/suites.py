"""The suites of a qualification, and what each of them requires."""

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
from tests.chaos.nodes import SCENARIOS
from tests.chaos.upgrade import releases
from tests.integration.s3_tests import commit_of
from tests.qualify.coverage import covered_paths
from tests.support.server import ROOT

PYTHON = shlex.quote(sys.executable.removeprefix(f"{ROOT}/"))
"""Without the checkout's path, so that results still count after it has moved."""
_MEMBER_TESTS = "tests/system/cluster/test_replicated_database.py tests/chaos/test_sick_machine.py"


class Suite(NamedTuple):
    """A shell command. `programs`, `paths` and `free_gb` of temporary space: what it needs, and cannot install.

    `has_goals`: the command measures speed or cost, and exits with GOAL_MISSED if that is its only finding.
    """

    name: str
    command: str
    needs_root: bool = False
    programs: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()
    free_gb: int = 0
    has_goals: bool = False

    @property
    def family(self) -> str:
        """A long suite is divided into parts, named FAMILY/PART, so that an interruption loses little."""
        return self.name.partition("/")[0]

    @property
    def covers(self) -> tuple[str, ...]:
        """The paths whose change voids a result, besides the shared files."""
        return covered_paths(self.name)

    @property
    def measures(self) -> bool:
        """Whether it is a benchmark, or checks a bound of memory or another cost."""
        return self.has_goals or self.family in ("memory", "soak")

    @property
    def runs_alone(self) -> bool:
        """Whether its result depends on times that it measures, or it keeps two cores busy by itself."""
        is_busy = self.family in ("gate", "kubernetes", "test-system", "workflow")
        is_timed = self.measures or self.family == "failovers"
        return is_timed or is_busy or self.name.startswith("rollout/node")

    @property
    def has_containers(self) -> bool:
        """Such suites share images, networks and the wheelhouse."""
        return self.family in ("rollout", "setups")

    def can_run_beside(self, other: "Suite") -> bool:
        return not (self.runs_alone or other.runs_alone or (self.has_containers and other.has_containers))

    def obstacle(self) -> str:
        """Why the suite cannot run on this machine; "" if it can."""
        missing = ["root"] if self.needs_root and os.geteuid() else []
        missing += [each for each in self.programs if not shutil.which(each, path=PATH)]
        missing += [each for each in self.paths if not Path(each).exists()]
        if shutil.disk_usage(tempfile.gettempdir()).free < self.free_gb * 10**9:
            missing.append(f"{self.free_gb} GB of free space")
        return f"needs {', '.join(missing)}" if missing else ""


def _make_variable(name: str) -> list[str]:
    (value,) = re.findall(rf"^{name} [?:]= (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)
    return value.split()


def _system_parts() -> Iterator[Suite]:
    (count,) = _make_variable("PARTS")
    for number in range(1, int(count) + 1):
        yield Suite(f"test-system/{number}", f"SKIPS_FAIL=1 make test-system PART={number}/{count}", needs_root=True)


def _rollout(part: str, module: str, selection: str = "") -> Suite:
    """The tests would install the wheels of an earlier commit if they found them."""
    only = f"PYTEST_ADDOPTS=\"-k '{selection}'\" " if selection else ""
    command = f"rm -rf build/wheelhouse && {only}make rollout TESTS=tests/rollout/test_{module}.py"
    return Suite(f"rollout/{part}", command, needs_root=True)


def _rollouts() -> Iterator[Suite]:
    for file in sorted(ROOT.glob("tests/rollout/test_*.py")):
        if (part := file.stem.removeprefix("test_")) != "minio_image":  # the suite `setups`
            yield _rollout(part, part)


def _conformance(checkout: str) -> Iterator[Suite]:
    """The tests that wait for the server's timers are a part of their own, so that a fix of a handler is quick."""
    waiting = "lifecycle or logging"
    # As part of the command, another revision voids the result.
    revision = commit_of(Path(checkout)) if Path(checkout, "s3tests.conf.SAMPLE").exists() else "unknown"
    for part, selection in (("requests", f"not ({waiting})"), ("timers", waiting)):
        # The default output is a page of the manual, and a changed checkout would end the qualification.
        arguments = f"{shlex.quote(checkout)} --output build/s3-tests-{part}.md # revision {revision}"
        command = f"PYTEST_ADDOPTS=\"-k '{selection}'\" {PYTHON} -m tests.integration.s3_tests {arguments}"
        yield Suite(f"s3-tests/{part}", command, paths=(checkout,))


def _scales() -> Iterator[Suite]:
    for module in _make_variable("SCALE"):
        part = module.partition(".")[2]
        free_gb = {"starts": 50, "checkpoints": 10}.get(part, 0)
        yield _module(f"scale/{part}", module)._replace(free_gb=free_gb)


def _module(name: str, arguments: str) -> Suite:
    command = f"{PYTHON} -u -m tests.{arguments}"
    return Suite(name, command, needs_root=True, has_goals=arguments.startswith(("scale.", "bench.")))


def all_suites(s3_tests: str) -> list[Suite]:
    """The full set. `s3_tests`: the path of a checkout of ceph/s3-tests."""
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
        **{f"operators/{at}-{at + 19}": f"chaos.operators {{{at}..{at + 19}}}" for at in range(1, 141, 20)},
        **{
            f"churn/{layout}-{kind}": f"chaos.churn {layout} {kind}"
            for layout in ("disk", "disks", "cluster")
            for kind in ("ext4", "xfs", "btrfs")
            if layout != "cluster" or kind == "xfs"
        },
        "disk-pairs": "chaos.disk_pairs",
        "two-hosts": "chaos.cluster.two_hosts",
        "failovers": "chaos.database --seeds 6",
        **{f"overload/{layout}": f"bench.overload --stores zapfs --layouts {layout}" for layout in ("server", "nodes")},
        "second-site": "bench.second_site",
        "soak/disks": "soak disks",
        "soak/cluster": "soak hosts",
    }
    with_mariadb_11 = f"{PYTHON} -m tests.support.cluster.debian_13"
    return [
        _module("bench/versions", f"bench.versions --commit {releases.LATEST}"),
        _module("bench/reads", f"bench.reads --release {releases.LATEST}"),
        _module("memory/uploads", "bench.budget --size 24"),
        _module("memory/downloads", "bench.overload_downloads"),
        Suite("gate", ".ci/run", needs_root=True),
        *_system_parts(),
        _module("faults", "faults"),
        *(Suite(f"python/{each}", f"{PYTHON} -m tests.qualify.clean_clone {each}") for each in PYTHONS),
        Suite("lowest-versions", f"{PYTHON} -m tests.qualify.lowest"),
        *(Suite(f"mysql/{version}", f"make mysql MYSQL={version}") for version in _make_variable("MYSQL")),
        *(Suite(target, f"make {target}") for target in ("kubernetes", "sources")),
        Suite("vitess", "make vitess", programs=("go",)),
        Suite("sdks", "make sdks", programs=("npm", "go", "javac", "mvn")),
        Suite("docs", "make docs"),
        *_conformance(s3_tests),
        Suite("mariadb-11", f"SKIPS_FAIL=1 {with_mariadb_11} {PYTHON} -m pytest -n 0 {_MEMBER_TESTS}", needs_root=True),
        Suite("chaos", "make chaos SEEDS=5"),
        *(Suite(target, f"make {target}", needs_root=True) for target in ("brokers", "providers", "setups")),
        _module("workflow", "workflow"),
        Suite("zfs", "make zfs", needs_root=True),
        *_rollouts(),
        *_scales(),
        *(_module(name, arguments) for name, arguments in modules.items()),
    ]


def default_suites(s3_tests: str) -> list[Suite]:
    """Every family of `all_suites`, with fewer seeds, sizes and versions. A shortened part has a name of its own, so
    its result does not count for the full set."""
    latest = list(releases.COMMITS)[-1]
    chosen = {
        f"python/{PYTHONS[-1]}",
        f"mysql/{_make_variable('MYSQL')[-1]}",
        "rollout/debian_package",
        "rollout/distribution_upgrade",
        "rollout/installation",
        "rollout/node_playbook",
        "rollout/package",
        "rollout/publish",
        "rollout/server_package",
        "rollout/site",
        "rollout/systemd",
        "scale/healing",
        "scale/jobs",
        "scale/moves",
        f"upgrade/server-{latest}",
        f"upgrade/cluster-{latest}",
        "secrets/nodes",
        "churn/disks-xfs",
    }
    vitess = f"ZAPFS_TESTS_ON=vitess {PYTHON} -m pytest -n 0 tests/contract/test_vitess*.py"
    burst = "bench.overload --stores zapfs --limits disks --workers 2 --traffic up-one --factors 10 --more deletions"
    shortened = [
        Suite("kubernetes/upgrade", "PYTEST_ADDOPTS=\"-k 'test_chart or from_the_previous_release'\" make kubernetes"),
        Suite("lowest-versions/integration", f"{PYTHON} -m tests.qualify.lowest -k 'not unit'"),
        Suite("vitess/contract", vitess, programs=("go",)),
        _rollout("nodes-systemd", "nodes", "not compose"),
        *(_module(f"chaos/{part}-1", f"chaos.{part} --seed 1 --seeds 1") for part in ("cluster", "sick")),
        _module("chaos/lost-zone", "chaos.cluster.lost_zone"),
        *(_module(f"chaos/nodes-{name}", f"chaos.nodes --victim none --scenario {name}") for name in SCENARIOS),
        _module("scale/starts-small", "scale.starts --scale 0.1 --idle-seconds 60")._replace(free_gb=5),
        _module("scale/deletions-xfs", "scale.deletions --file-systems xfs"),
        _module("scale/checkpoints-small", "scale.checkpoints --megabytes 200"),
        _module("scale/power_failure-10", "chaos.power_failure --seeds 10"),
        _module("accidents/1-6", "chaos.accidents --first 1 --seeds 6 --jobs 2"),
        _module("operators/short", "chaos.operators 1 61 121 140"),
        _module("failovers/1", "chaos.database --seeds 1"),
        _module("overload/disks", burst),
        _module("soak/disks-short", "soak disks --minutes 8"),
    ]
    divided = {name.partition("/")[0] for name in chosen} | {suite.family for suite in shortened}
    kept = [suite for suite in all_suites(s3_tests) if suite.name in chosen or suite.family not in divided]
    return kept + shortened
