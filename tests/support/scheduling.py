"""Distributes tests over the test processes.

Only those processes collect the tests, and xdist tells the main process nothing but their IDs. So they write the units
into a file. xdist's own groups do not work with this version of pytest.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest
from xdist.scheduler import LoadScopeScheduling
from xdist.workermanage import WorkerController

from tests.support.work_units import Unit


def write_units(path: Path, units: Sequence[Unit]) -> None:
    path.write_text(json.dumps([asdict(unit) for unit in units]))


class BySharing(LoadScopeScheduling):
    """Runs each unit in one process, in the order of the file.

    Only the first `--clusters` processes get system tests that start a cluster, and they get those first. A lock would
    set the same limit, but leave processes idle and use up the timeouts of the waiting tests. When only cluster
    tests remain, the limit doubles and the other processes exit.
    """

    def __init__(self, config: pytest.Config, log: Any, units_file: Path) -> None:
        super().__init__(config, log)
        self._units_file = units_file

    @cached_property
    def _units(self) -> list[Unit]:
        return [Unit(**fields) for fields in json.loads(self._units_file.read_text())]

    @cached_property
    def _unit_names(self) -> dict[str, str]:
        return {test: unit.name for unit in self._units for test in unit.tests}

    def _split_scope(self, nodeid: str) -> str:
        return self._unit_names[nodeid]

    def _reschedule(self, node: WorkerController) -> None:
        """A process starts a test only when it knows the next one. With more, one could queue several long tests."""
        if node not in self.registered_collections:  # it replaces one that crashed, and is still collecting
            return
        if not self.workqueue or self._pending_of(self.assigned_work[node]) < 2:
            super()._reschedule(node)

    def _assign_work_unit(self, node: WorkerController) -> None:
        waiting = [unit for unit in self._units if unit.name in self.workqueue]
        if self.config.getoption("suite") == "system":
            waiting = self._permitted(node, waiting)
        if waiting:
            self.workqueue.move_to_end(waiting[0].name, last=False)
            super()._assign_work_unit(node)
        else:
            node.shutdown()

    def _permitted(self, node: WorkerController, waiting: list[Unit]) -> list[Unit]:
        active = [each for each in self.nodes if not each.shutting_down]
        limit = max(1, self.config.getoption("clusters"))
        runs_clusters = node in active[:limit]
        preferred = [unit for unit in waiting if unit.starts_cluster == runs_clusters]
        return preferred or (waiting if node in active[: 2 * limit] else [])
