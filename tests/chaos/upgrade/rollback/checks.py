"""What the scenarios require of each state of an upgrade."""

import hashlib
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.chaos.upgrade import releases
from tests.chaos.upgrade.clients import Application, Load, client_of
from tests.chaos.upgrade.rollback.view import CHANGING
from tests.released.comparing import admin_get, digests
from tests.support.admin_api import ask
from tests.support.server import Server
from tests.support.waiting import wait_until

OLD_VERSION = list(releases.COMMITS)[-1]
SEVEN_DAYS_MS = 7 * 86_400_000
_LOAD_BUCKET = f"{CHANGING}load"
_CALLS = 15  # of each client, before and after a change


class Clients:
    """Applications with the default retries, each with a ledger of its keys. `endpoint`: of a balancer."""

    def __init__(self, endpoint: str, server: Server, count: int) -> None:
        server.client().create_bucket(Bucket=_LOAD_BUCKET)
        self._applications = [
            Application(client_of(endpoint, server.credentials), _LOAD_BUCKET, f"client-{number}", 1)
            for number in range(count)
        ]

    @contextmanager
    def running(self, *, may_fail: bool = False) -> Iterator[None]:
        """They work during the block, and then read everything. `may_fail`: requests, though no write may be lost."""
        load = Load(self._applications).start()
        try:
            self._await_calls()
            yield
            self._await_calls()
        finally:
            load.halt()  # after a failure the server may be down, and reading everything would take half an hour
        figures = load.stop()
        assert not figures.wrong, figures.wrong
        assert may_fail or not figures.failed, figures.failed
        for each in self._applications:
            each.figures.failed.clear()

    def _await_calls(self) -> None:
        goals = [(each.figures, each.figures.calls + _CALLS) for each in self._applications]
        wait_until(lambda: all(figures.wrong or figures.calls >= goal for figures, goal in goals), 300)

    def describe(self) -> str:
        return "; ".join(f"{each.figures.calls} calls, {each.figures.retried} retries" for each in self._applications)

    @staticmethod
    def stored(server: Server) -> dict[str, str]:
        return digests(server.client(), _LOAD_BUCKET)


def conditions(server: Server) -> dict[str, dict[str, str]]:
    return {each["code"]: each for each in admin_get(server, "/v1/health")["conditions"]}


def assert_unfinalized(server: Server) -> dict[str, Any]:
    """Returns the status of the upgrade."""
    status = admin_get(server, "/v1/upgrade")
    assert (status["finalized"], status["rollback_release"]) == (False, OLD_VERSION), status
    wait_until(lambda: "upgrade_not_finalized" in conditions(server), describe=lambda: conditions(server))
    return status


def assert_finalized(server: Server) -> None:
    status = admin_get(server, "/v1/upgrade")
    assert (status["finalized"], status["rollback_release"], status["finalizes_ms"]) == (True, None, None), status
    wait_until(lambda: "upgrade_not_finalized" not in conditions(server), describe=lambda: conditions(server))


def assert_old_release(server: Server) -> None:
    assert ask(server, "GET", "/v1/upgrade")[0] == 404


def assert_admin_api_answers(server: Server) -> None:
    """Its reports read the notes, histories and results that the other release has written."""
    paths = admin_get(server, "/v1/openapi.json")["paths"]
    responses = {path: ask(server, "GET", path) for path in paths if "get" in paths[path] and "{" not in path}
    assert {path: response for path, response in responses.items() if response[0] >= 500} == {}

    def failing_tasks() -> list[dict[str, Any]]:
        return [task for task in admin_get(server, "/v1/work")["tasks"] if task["error"]]

    wait_until(lambda: not failing_tasks(), describe=failing_tasks, interval_s=1)  # a restart elsewhere fails one turn


def changing_routes(server: Server) -> set[str]:
    paths = admin_get(server, "/v1/openapi.json")["paths"]
    return {f"{method.upper()} {path}" for path in paths for method in paths[path] if method != "get"}


def logged_errors(log: Path) -> list[str]:
    """A background task that cannot read a record says so only here."""
    return [
        line
        for line in log.read_text(errors="replace").splitlines()
        if '"level":"error"' in line or "Traceback" in line
    ]


def files_below(*roots: Path) -> dict[Path, object]:
    """The contents of each file, and the names of all other entries."""

    def describe(path: Path) -> object:
        if path.is_symlink():
            return os.readlink(path)
        if not path.is_file():
            return None
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    return {path: describe(path) for root in roots for path in root.rglob("*")}


@contextmanager
def changing_nothing(*roots: Path) -> Iterator[None]:
    before = files_below(*roots)
    yield
    after = files_below(*roots)
    assert [path for path in sorted(before.keys() | after.keys()) if before.get(path, 0) != after.get(path, 0)] == []
