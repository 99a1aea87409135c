"""Settings for all tests: the suites, a neutral environment, and how tests are spread over processes."""

import gc
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import nullcontext
from importlib.metadata import packages_distributions
from pathlib import Path
from typing import Any

import gevent
import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from packaging.utils import canonicalize_name

from app.runtime.telemetry import tolerated
from tests import existing_attributes

existing_attributes.install(
    "tests.system.http.http1_cases", "tests.support.minio.takeover", "tests.support.descriptors"
)

from tests.support import durations, environment, failures, namespaces, precompiling
from tests.support.cluster.guard import no_cluster
from tests.support.scheduling import BySharing, write_units
from tests.support.work_units import Part, part_of, units_of

pytest_plugins = ["tests.support.descriptors", "tests.support.storage.durability"]

# Every run tries the same examples, and a busy machine fails none of them. `--hypothesis-profile=default` tries others.
settings.register_profile(
    "seeded", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("seeded")
# Hypothesis would add the literals of all imported modules to its examples, which then depend on the selection of
# tests. Each process would also parse the whole source for them. This is a private name of the pinned version.
providers._get_local_constants = lambda: providers._local_constants

_SYSTEM_SECONDS_MAX = 900  # ends a test that hangs; the longest take 270 s beside three others on two cores
_SYSTEM_FOLDERS = [Path(__file__).parent / name for name in ("chaos", "console", "system")]
"""Every test in these belongs to `make test-system`, as do the tests that are marked `system`."""
_TIDY_FOLDER = Path(__file__).parent / "tidy"
"""Its tests read the source instead of running it, and belong to `make lint`."""

_OWN_FILE_SYSTEM = pytest.StashKey[Path]()
_UNITS_FILE = pytest.StashKey[Path]()
_OF_FIXTURES = pytest.StashKey[set[Path]]()
_ON_DISK = pytest.StashKey[Path]()
_STARTED = pytest.StashKey[float]()
_EARLIER_LOG_SECONDS = 60  # a shared server may have failed before the test began


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--suite", choices=["quick", "system", "tidy"], help="run only those of `make test`, `test-system` or `lint`"
    )
    parser.addoption("--clusters", type=int, default=1, help="the number of test processes that may run a cluster")
    parser.addoption("--part", type=Part.parse, metavar="N/COUNT", help="run one of several parts of equal duration")


@pytest.hookimpl(tryfirst=True)  # before pytest reads `basetemp`
def pytest_configure(config: pytest.Config) -> None:
    environment.isolate()
    if config.getoption("suite") == "quick":
        _hide_packages_of_other_suites()
    runs_tests = hasattr(config, "workerinput") or not config.getoption("numprocesses")
    if config.getoption("suite") == "system" and runs_tests:
        namespaces.isolate_network()
        config.stash[_OWN_FILE_SYSTEM] = namespaces.isolate_temporary_files()
        config.option.basetemp = config.stash[_OWN_FILE_SYSTEM] / "pytest"
    if hasattr(config, "workerinput"):
        return
    if suite := config.getoption("suite"):
        config.pluginmanager.register(durations.Recorder(config.rootpath / f"build/durations/{suite}.tsv"))
    directory = tempfile.TemporaryDirectory(prefix="zapfs-units-")
    config.add_cleanup(directory.cleanup)
    config.stash[_UNITS_FILE] = Path(directory.name, "units.json")


def pytest_configure_node(node: Any) -> None:
    """All processes collect the same tests, so the first writes the units."""
    if node.gateway.id == "gw0":
        node.workerinput["units_file"] = str(node.config.stash[_UNITS_FILE])


@pytest.fixture
def tmp_path(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Path]:
    """Outside the process's own file system for `real_disk` tests: tmpfs has neither direct I/O nor writeback."""
    own_file_system = request.config.stash.get(_OWN_FILE_SYSTEM, None)
    if own_file_system and request.node.get_closest_marker("real_disk"):
        with tempfile.TemporaryDirectory(prefix="zapfs-", dir=own_file_system.parent) as directory:
            request.node.stash[_ON_DISK] = Path(directory)
            yield Path(directory)
    else:
        yield tmp_path


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: Any, request: Any) -> Generator[None, object, object]:
    """Empty the directories of a module's fixture when it ends. In memory, those of a whole run would take 14 GiB."""
    own_file_system = request.config.stash.get(_OWN_FILE_SYSTEM, None)
    if own_file_system is None or fixturedef.scope == "function":
        return (yield)
    created: set[Path] = set()
    if fixturedef.scope != "session":
        request.addfinalizer(lambda: list(map(_empty, created)))  # runs after the fixture's own teardown
    before = set(own_file_system.glob("pytest/*"))
    try:
        return (yield)
    finally:
        owned = request.config.stash.setdefault(_OF_FIXTURES, set())  # also by those that this one has requested
        created.update(path for path in set(own_file_system.glob("pytest/*")) - before - owned if _is_folder(path))
        owned.update(created)


def _is_folder(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()


def _empty(directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(exist_ok=True)  # or pytest would give the same path to another test


def _hide_packages_of_other_suites() -> None:
    """Make the quick suite fail here as it would on a machine where only `make test` has run."""
    pins = re.findall(r"^([\w.-]+)==", (Path(__file__).parent / "requirements.txt").read_text(), re.MULTILINE)
    others = set(map(canonicalize_name, pins))
    modules: dict[str, Any] = sys.modules
    for module, distributions in packages_distributions().items():
        if others.issuperset(map(canonicalize_name, distributions)):
            modules.setdefault(module, None)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """The quick suite lacks the packages that these folders import. None leaves the decision to other hooks."""
    return True if config.getoption("suite") == "quick" and collection_path in _SYSTEM_FOLDERS else None


@pytest.hookimpl(trylast=True)  # after the selection by -k
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Every test belongs to exactly one suite, and to one part of it."""
    suite = config.getoption("suite")
    units = units_of([item for item in items if suite in (None, _suite_of(item))], durations.read(durations.RECORDED))
    if part := config.getoption("part"):
        units = part_of(units, part)
    selected = {test for unit in units for test in unit.tests}
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in selected])
    items[:] = [item for item in items if item.nodeid in selected]
    for item in items:
        if _suite_of(item) == "system" and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(_SYSTEM_SECONDS_MAX))
    if units_file := getattr(config, "workerinput", {}).get("units_file"):
        write_units(Path(units_file), units)


def _suite_of(item: pytest.Item) -> str:
    if item.get_closest_marker("system") or any(map(item.path.is_relative_to, _SYSTEM_FOLDERS)):
        return "system"
    return "tidy" if item.path.parent == _TIDY_FOLDER else "quick"


@pytest.hookimpl
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> BySharing:
    return BySharing(config, log, config.stash[_UNITS_FILE])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    is_forbidden = item.config.getoption("suite") == "system" and not item.get_closest_marker("cluster")
    with no_cluster() if is_forbidden else nullcontext():
        return (yield)


def pytest_runtest_call() -> None:
    """gevent's timers count from the loop's last turn, which may be seconds ago; they would fire early."""
    gevent.get_hub().loop.update_now()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Function) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Keep the evidence of a failure, and then free the memory that the test's files use."""
    report = yield
    config: Any = item.config
    since = item.stash.setdefault(_STARTED, report.start) - _EARLIER_LOG_SECONDS
    own_file_system = config.stash.get(_OWN_FILE_SYSTEM, None)
    if report.failed:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        try:
            temporary = item.stash.get(_ON_DISK, own_file_system) or config._tmp_path_factory.getbasetemp()
            kept = str(failures.keep(report, parameters, temporary, since, config.rootpath / "build/failures"))
        except Exception as error:  # noqa: BLE001 -- the test's patches still apply, and raising would end the run
            kept = f"not kept: {error!r}"
        report.sections.append(("Logs and seeds", kept))
    directory = item.funcargs.get("tmp_path")
    if report.when == "teardown" and own_file_system and directory and _ON_DISK not in item.stash:
        _empty(directory)
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    if not hasattr(session.config, "workerinput"):
        return
    gc.disable()  # collection creates millions of objects and little garbage
    if suite := session.config.getoption("suite"):
        named = {Path(argument.partition("::")[0]).resolve() for argument in session.config.args}
        modules = sorted(module for path in named for module in (path.rglob("test_*.py") if path.is_dir() else [path]))
        ignored = _SYSTEM_FOLDERS if suite == "quick" else []
        modules = [module for module in modules if module.exists() and not any(map(module.is_relative_to, ignored))]
        precompiling.compile_share(session.config, modules)


def pytest_collection_finish() -> None:
    """Exempt the collected tests from garbage collection: there are thousands, and they live until the end."""
    gc.collect()
    gc.freeze()
    gc.enable()


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """Turn a green run with skips into a red one when SKIPS_FAIL is set."""
    reporter: Any = session.config.pluginmanager.get_plugin("terminalreporter")
    if os.environ.get("SKIPS_FAIL") and reporter is not None and reporter.stats.get("skipped"):
        reporter.write_line("skipped tests count as failed here (SKIPS_FAIL)", red=True)
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.fixture(autouse=True)
def _fresh_warnings(monkeypatch):
    """Lets `caplog` show each test's warnings about tolerated errors, whatever earlier tests logged."""
    monkeypatch.setattr(tolerated, "_warnings", tolerated.Warnings())
