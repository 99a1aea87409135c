"""Settings for all tests: the two suites, a neutral environment, and how tests are spread over processes."""

import gc
import os
import re
import sys
from importlib.metadata import packages_distributions
from pathlib import Path
from typing import Any

import gevent
import pytest
from hypothesis import HealthCheck, settings
from packaging.utils import canonicalize_name
from xdist.scheduler import LoadScopeScheduling

from tests.support import environment

pytest.register_assert_rewrite("tests.system.http1_cases")

# Every run tries the same examples, and a busy machine fails none of them. `--hypothesis-profile=default` tries others.
settings.register_profile(
    "seeded", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("seeded")

_SYSTEM_FOLDERS = [Path(__file__).parent / name for name in ("chaos", "console", "system")]
"""Every test in these belongs to `make test-system`, as do the tests that are marked `system`."""

_ONE_BY_ONE = ("tests/chaos/", "tests/console/", "tests/unit/operations/", "tests/unit/roles/")
"""Slow tests that share nothing within a module, except those of tests/chaos/test_cluster.py."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", choices=["quick", "system"], help="run only the tests of `make test` or `test-system`")


def pytest_configure(config: pytest.Config) -> None:
    environment.isolate()
    if config.getoption("suite") == "quick":
        _hide_packages_of_other_suites()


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


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Every test belongs to exactly one suite."""
    if suite := config.getoption("suite"):
        config.hook.pytest_deselected(items=[item for item in items if _suite_of(item) != suite])
        items[:] = [item for item in items if _suite_of(item) == suite]


def _suite_of(item: pytest.Item) -> str:
    in_folder = any(item.path.is_relative_to(folder) for folder in _SYSTEM_FOLDERS)
    return "system" if in_folder or item.get_closest_marker("system") else "quick"


class BySharing(LoadScopeScheduling):
    """Runs tests that share expensive fixtures in one process: usually those of one module."""

    def _split_scope(self, nodeid: str) -> str:
        module = nodeid.partition("::")[0]
        if module.startswith(_ONE_BY_ONE) and module != "tests/chaos/test_cluster.py":
            return nodeid
        if module.startswith(("tests/integration/", "tests/tidy/")):  # one server; one parsed source tree
            return module.split("/")[1]
        if module.startswith("tests/contract/") and ("mysql" in nodeid or "mariadb" in nodeid):
            return "database server"
        return module


@pytest.hookimpl
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> LoadScopeScheduling:
    """xdist's own groups do not work with this version of pytest."""
    return BySharing(config, log)


def pytest_runtest_call() -> None:
    """gevent's timers count from the loop's last turn, which may be seconds ago; they would fire early."""
    gevent.get_hub().loop.update_now()


def pytest_collection_finish() -> None:
    """Exempt the collected tests from garbage collection: there are thousands, and they live until the end."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """Turn a green run with skips into a red one when SKIPS_FAIL is set."""
    reporter: Any = session.config.pluginmanager.get_plugin("terminalreporter")
    if os.environ.get("SKIPS_FAIL") and reporter is not None and reporter.stats.get("skipped"):
        reporter.write_line("skipped tests count as failed here (SKIPS_FAIL)", red=True)
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
