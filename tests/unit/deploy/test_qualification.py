"""`make qualify`: its suites, their order, and which results still count after a change."""

import ast
import os
import re
import subprocess
from functools import cache

import pytest

from tests.qualify import areas, results, running
from tests.qualify.checkout import SAVED_RESULTS, Checkout
from tests.qualify.qualification import Qualification
from tests.qualify.results import FAILED, MISSED, PASSED, Result
from tests.qualify.suites import Suite, all_suites, default_suites
from tests.support.server import ROOT

FULL, DEFAULT = all_suites("absent"), default_suites("absent")
EVERY = list(dict.fromkeys([*FULL, *DEFAULT]))
ZFS = Suite("zfs", "true")
HANDLER, DEVICE = "app/api/s3/objects.py", "app/adapters/storage/device.py"

# The recorded durations on two cores, rounded up, of the suites that a fix in a handler may select.
MINUTES = {
    "gate": 20,  # README.md
    "test-system": 120,  # docs/CONTRIBUTING.md, for all parts together
    "python/3.14": 12,  # README.md: a minute for each of two installations, and ten for `make test`
    "s3-tests/requests": 14,  # one run took 805 s on a busy machine
    "bench/versions": 4,  # one run took 181 s
    "docs": 2,  # tests/durations.tsv: 93 s for the test that builds the site
}


@cache
def files() -> frozenset[str]:
    """Those of the checkout, without git."""
    found = []
    for folder, folders, names in os.walk(ROOT):
        ignored = ("__pycache__", *((".git", ".venv", "build", "data", "cluster") if folder == str(ROOT) else ()))
        folders[:] = set(folders).difference(ignored)
        found += [os.path.relpath(os.path.join(folder, name), ROOT) for name in names]
    return frozenset(found)


def checkout(**changes):
    """The commit `new`, and how it differs from others."""
    return Checkout("new", files(), {"new": [], **changes})


def ran(suite, commit, verdict=PASSED):
    return Result(suite.name, suite.command, commit, verdict, 60)


def selected_after(*changed):
    """The suites that have to run again after a complete qualification."""
    passed, now = [ran(suite, "old") for suite in DEFAULT], checkout(old=changed)
    return [suite for suite in DEFAULT if not results.standing(suite, passed, now).runs]


def run(folder, suites):
    verdicts = {}
    running.run(suites, lambda suite: folder / "log", lambda suite, verdict, _: verdicts.update({suite.name: verdict}))
    return verdicts


def test_a_fix_in_an_s3_handler_selects_at_most_three_hours_of_suites():
    handlers = ("app", "buckets", "control", "listing", "multipart", "objects", "post_object", "restore", "website")
    changed = [f"app/api/s3/{name}.py" for name in handlers]
    assert set(changed) < files()
    selected = selected_after(*changed, "tests/unit/api/test_fix.py", "CHANGELOG.md")
    system = [suite for suite in DEFAULT if suite.family == "test-system"]
    assert set(system) < set(selected)
    names = {"test-system" if suite in system else suite.name for suite in selected}
    assert names >= {"gate", "s3-tests/requests"}
    assert names <= MINUTES.keys()
    assert sum(MINUTES[name] for name in names) <= 180


def test_no_command_depends_on_the_location_of_the_checkout():
    assert [suite.name for suite in DEFAULT if f"{ROOT}/" in suite.command] == []


def test_dating_the_changelog_selects_only_the_gate_and_the_manual():
    assert {suite.name for suite in selected_after("CHANGELOG.md")} == {"gate", "docs"}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        (DEVICE, {"zfs", "scale/healing", "churn/disks-xfs", "rollout/installation", "bench/reads"}),
        ("app/adapters/metadata/mysql.py", {"mysql/9.6.0", "vitess/contract", "mariadb-11", "failovers/1", "faults"}),
        ("app/backup/stores/files.py", {"memory/uploads", "scale/checkpoints-small"}),
        ("ansible/site.yml", {"rollout/site"}),
        ("deploy/helm/zapfs/values.yaml", {"kubernetes/upgrade"}),
        ("deploy/debian/control", {"rollout/debian_package", "rollout/server_package"}),
        (".github/workflows/ci.yml", {"workflow"}),
        ("deploy/dist.py", {"workflow", "rollout/publish"}),
        ("docs/guide/server.md", {"docs", "rollout/systemd"}),
    ],
)
def test_a_change_selects_the_suites_that_check_it(changed, expected):
    assert changed in files()
    assert {suite.name for suite in selected_after(changed)} >= expected | {"gate", "test-system/1"}


@pytest.mark.parametrize(
    "changed",
    [
        *("requirements.txt", "pyproject.toml", "tests/requirements.txt", "Makefile", "deploy/needs.py"),
        *("tests/conftest.py", "tests/support/server.py", "app/core/model.py", "app/new_layer/module.py", "new_file"),
    ],
)
def test_a_shared_or_unknown_file_selects_every_suite(changed):
    assert selected_after(changed) == DEFAULT


def test_the_default_suites_run_every_command_that_the_table_of_promises_names():
    named = re.findall(r"`python -m (tests\.\S+?)( --[^`]+)?`", (ROOT / "docs/STABILITY.md").read_text())
    commands = [f"{suite.command} " for suite in DEFAULT]
    assert named
    assert [each for each in named if not any(f"-m {each[0]} " in one and each[1] in one for one in commands)] == []


def test_every_covered_path_matches_a_file():
    paths = {*areas.ALL, *(path for suite in EVERY for path in suite.covers)}
    assert [path for path in paths if not areas.matches_any(path, files())] == []


@cache
def imported_by(file):
    """The files of tests/ and deploy/ that a module imports."""
    names = set()
    for node in ast.walk(ast.parse((ROOT / file).read_text())):
        if isinstance(node, ast.ImportFrom):
            names |= {node.module, *(f"{node.module}.{each.name}" for each in node.names)}
        elif isinstance(node, ast.Import):
            names |= {each.name for each in node.names}
    paths = (f"{name.replace('.', '/')}.py" for name in names if name.startswith(("tests.", "deploy.")))
    return {path for path in paths if (ROOT / path).exists()}


def test_every_suite_covers_its_test_modules_and_their_imports():
    missing = {}
    for suite in EVERY:
        modules = (name.replace(".", "/") for name in re.findall(r"-m (tests\.[\w.]+)", suite.command))
        paths = [f"{path}{end}" for path in modules for end in (".py", "/__main__.py")]
        paths += re.findall(r"tests/[\w/*]+\.py", suite.command)
        if suite.command.endswith(f"make {suite.family}"):
            paths.append(f"tests/{suite.family}/*.py")
        waiting, seen = [str(file.relative_to(ROOT)) for path in paths for file in ROOT.glob(path)], set()
        while waiting:
            seen.add(file := waiting.pop())
            waiting += imported_by(file) - seen
        missing[suite.name] = [
            file for file in seen if not (areas.is_shared(file) or areas.matches(file, suite.covers))
        ]
    assert {name: found for name, found in missing.items() if found} == {}


@pytest.mark.parametrize(
    ("history", "verdict"),
    [
        ([("same", PASSED)], "passed"),
        ([("same", MISSED)], "goal missed"),
        ([("same", PASSED), ("other", PASSED)], "passed"),
        ([("other", FAILED), ("same", PASSED)], "passed"),
        ([("new", FAILED)], "FAILED"),
        ([("new", FAILED), ("new", PASSED)], "FAILED in 1 of 2 runs"),
        ([("amended", FAILED), ("new", PASSED)], "FAILED in 1 of 2 runs"),
        ([], "not run: no result"),
        ([("other", PASSED)], f"not run: changed since other: {DEVICE}"),
        ([("lost", PASSED)], "not run: git no longer has lost, the commit of its result"),
        ([("same", FAILED)], "not run: failed on same"),
        ([("same", FAILED), ("same", PASSED)], "not run: failed on same"),
        ([("same", PASSED), ("lost", FAILED)], "not run: failed on lost"),
    ],
)
def test_a_result_counts_only_for_the_same_covered_files_and_a_failure_is_never_kept(history, verdict):
    now = checkout(amended=[], same=[HANDLER], other=[HANDLER, DEVICE])
    assert results.standing(ZFS, [ran(ZFS, *each) for each in history], now).verdict == verdict


def test_a_result_of_another_command_does_not_count():
    longer = ZFS._replace(command="true --seeds 20")
    assert results.standing(longer, [ran(ZFS, "new")], checkout()).verdict == "not run: its command has changed"


def test_a_result_is_not_kept_while_a_covered_path_matches_nothing():
    moved = checkout(old=[HANDLER])._replace(
        files=frozenset(file for file in files() if not file.startswith("tests/zfs/"))
    )
    assert "tests/zfs/, which matches no file" in results.standing(ZFS, [ran(ZFS, "old")], moved).verdict


def test_the_table_shows_the_commit_of_each_result_and_an_unexplained_failure():
    mysql, blocked = Suite("mysql/9", "true"), Suite("blocked", "true", programs=("no-such-program",))
    history = [ran(ZFS, "old"), ran(mysql, "old", FAILED), ran(mysql, "new")]
    standings = [results.standing(suite, history, checkout(old=[HANDLER])) for suite in (ZFS, mysql, blocked)]
    assert results.table("new", standings).splitlines()[2:] == [
        "| zfs | passed | old | 60 |",
        "| mysql/9 | passed; failed on old with the same covered files | new | 60 |",
        "| blocked | not run: needs no-such-program |  |  |",
    ]
    assert Suite("large", "true", free_gb=10**9).obstacle().endswith("GB of free space")


def test_a_damaged_line_of_the_results_is_reported(tmp_path):
    results.append(path := tmp_path / "results", ran(ZFS, "new"))
    assert results.read(path) == [ran(ZFS, "new")]
    path.write_text(path.read_text() + '{"suite": "zfs", "comm')
    with pytest.raises(SystemExit, match=r"line 2 of .* is damaged"):
        results.read(path)


def test_a_variable_that_selects_tests_does_not_reach_a_suite(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k one")
    assert run(tmp_path, [Suite("all", 'test -z "$PYTEST_ADDOPTS"')]) == {"all": PASSED}


def test_a_missed_goal_is_reported_apart_from_a_failure(tmp_path):
    good = Suite("good", "true", has_goals=True)
    slow = Suite("slow", "exit 3", has_goals=True)
    suites = [good, slow, Suite("crashed", "exit 1", has_goals=True), Suite("other", "exit 3")]
    verdicts = run(tmp_path, suites)
    assert list(verdicts.values()) == [PASSED, MISSED, FAILED, FAILED]
    standings = [results.Standing(suite, [ran(suite, "new", verdicts[suite.name])]) for suite in suites]
    assert [results.exit_code(standings[:count]) for count in (1, 2, 3)] == [0, 3, 1]
    assert results.exit_code([standings[1], results.Standing(ZFS, [], "no result")]) == 1


def test_suites_run_in_pairs_except_measurements_and_those_with_containers(tmp_path):
    def meeting(name, other):
        wait = f"timeout 60 bash -c 'until [ -e {tmp_path}/{other} ]; do sleep 0.01; done'"
        return Suite(name, f"touch {tmp_path}/{name} && {wait}")

    assert run(tmp_path, [meeting("one", "two"), meeting("two", "one")]) == {"one": PASSED, "two": PASSED}
    command = f"mkdir {tmp_path}/held && sleep 0.2 && rmdir {tmp_path}/held"
    apart = [Suite(name, command) for name in ("soak", "gate", "setups", "rollout/part")]
    assert list(run(tmp_path, [*apart, Suite("goal", command, has_goals=True)]).values()) == [PASSED] * 5


def test_no_suite_runs_beside_the_rollout_of_a_node_cluster():
    suites = {suite.name: suite for suite in DEFAULT}
    for name in ("rollout/node_playbook", "rollout/nodes-systemd"):
        assert not any(map(suites[name].can_run_beside, DEFAULT))
    assert suites["rollout/package"].can_run_beside(suites["chaos/cluster-1"])


def test_benchmarks_and_memory_bounds_run_first_and_then_the_gate():
    families = [suite.family for suite in running.in_order(DEFAULT)]
    assert set(families[: families.index("gate")]) == {"bench", "memory", "overload", "scale", "second-site", "soak"}
    assert not any(suite.measures for suite in running.in_order(DEFAULT)[families.index("gate") :])


def test_default_qualification_has_every_family_and_no_shortened_part_counts_for_the_full_set():
    full = {suite.name: suite for suite in FULL}
    assert {suite.family for suite in DEFAULT} == {suite.family for suite in FULL}
    assert all(full.get(suite.name, suite) == suite for suite in DEFAULT)


def test_default_qualification_deploys_a_cluster_with_ansible_from_new_wheels():
    (command,) = (suite.command for suite in DEFAULT if suite.name == "rollout/site")
    assert command == "rm -rf build/wheelhouse && make rollout TESTS=tests/rollout/test_site.py"


def test_qualification_includes_every_test_target():
    targets = set(re.findall(r"^([a-z0-9-]+):.*\$\(TEST\) ##", (ROOT / "Makefile").read_text(), re.MULTILINE))
    assert targets - {suite.family for suite in FULL} == {"test-gate", "dist", "qualify"}


class Repository:
    """A real one, with a file for each path that the suite `zfs` covers. That suite has passed on it."""

    def __init__(self, root):
        self.root = root
        self.git("init")
        self.write(".gitignore", "build/\n")
        for path in (HANDLER, DEVICE, *ZFS.covers):
            self.write(f"{path}file" if path.endswith("/") else path, path)
        self.commit()
        self.first = self.git("rev-parse", "HEAD")[:8]
        assert Qualification(root, [ZFS]).run() == 0

    def git(self, *arguments):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
        return subprocess.check_output(command, cwd=self.root, text=True)

    def write(self, name, text="changed"):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def commit(self, *options):
        self.git("add", "--all")
        self.git("commit", "--message=change", *options)

    def preview(self):
        return " ".join(Qualification(self.root, [ZFS]).preview().splitlines()[2].split(" | ")[1:3])


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path)


@pytest.mark.system
def test_a_result_survives_an_unrelated_commit_and_a_rebase_until_git_drops_its_commit(repository, capsys):
    repository.write(HANDLER)
    repository.commit("--amend")
    assert repository.preview() == f"keep passed on {repository.first}"
    capsys.readouterr()
    assert Qualification(repository.root, [ZFS]).run() == 0
    output = capsys.readouterr().out
    assert f"| zfs | passed | {repository.first} |" in output
    assert "running" not in output
    assert Qualification(repository.root, [ZFS], ["zfs"]).preview().count("| run | it is named |") == 1
    repository.git("reflog", "expire", "--expire=now", "--all")
    repository.git("gc", "--prune=now", "--quiet")
    assert repository.preview().startswith(f"run git no longer has {repository.first}")


@pytest.mark.system
@pytest.mark.parametrize(
    ("script", "named"),
    [
        (f"echo more >> {DEVICE}", DEVICE),
        (f"chmod +x {DEVICE}", DEVICE),
        (f"rm {DEVICE}", DEVICE),
        (f"git mv {DEVICE} app/api/s3/moved.py", DEVICE),
        (f"git mv {HANDLER} tests/zfs/moved.py", "tests/zfs/moved.py"),
        ("touch 'tests/zfs/neu ä.py'", "tests/zfs/neu ä.py"),
    ],
)
def test_every_kind_of_change_voids_a_result_before_and_after_its_commit(repository, script, named):
    subprocess.run(["sh", "-c", script], cwd=repository.root, check=True)
    assert repository.preview() == f"run changed since {repository.first}: {named}"
    with pytest.raises(SystemExit, match="uncommitted changes"):
        Qualification(repository.root, [ZFS]).run()
    repository.commit()
    assert repository.preview() == f"run changed since {repository.first}: {named}"


@pytest.mark.system
def test_saved_results_count_in_another_clone_and_saving_them_hides_no_failure(repository, tmp_path_factory):
    suites, local = [ZFS, Suite("failing", "false")], "build/qualify/results.jsonl"
    assert Qualification(repository.root, suites).run() == 1
    repository.write(SAVED_RESULTS, (repository.root / local).read_text())
    repository.commit()
    repository.git("clone", "--quiet", ".", clone := tmp_path_factory.mktemp("clone"))
    assert "2 of 2 suites would run" in Qualification(clone, suites).preview()
    (clone / local).parent.mkdir(parents=True)
    (clone / local).write_text((clone / SAVED_RESULTS).read_text())
    preview = Qualification(clone, suites).preview()
    assert f"| zfs | keep | passed on {repository.first} |" in preview
    assert f"| failing | keep | FAILED on {repository.first} |" in preview


@pytest.mark.system
def test_a_suite_during_which_the_checkout_changes_gets_no_result(repository):
    editing = Suite("editing", f"echo more >> {repository.root / HANDLER}")
    with pytest.raises(SystemExit, match="changed during editing"):
        Qualification(repository.root, [editing]).run()
    assert [result.suite for result in results.read(repository.root / "build/qualify/results.jsonl")] == ["zfs"]
