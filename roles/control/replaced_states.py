"""Merges the control states that a restore has replaced on this node into the restored one."""

from dataclasses import replace
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Final

from app.adapters.cluster import replaced_states
from app.core.cluster import ClusterState
from app.core.errors import StoreError, Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import CONDITION_CHARS_MAX
from app.operations.clock import new_id
from app.operations.node.data_dir import DataDir
from app.ports.cluster import Cluster
from app.runtime.unchanged import WhileUnchanged
from roles.node.components import Component
from roles.node.process import WorkerProcess

_STEP_SECONDS: Final = 1.0


class ReplacedStates:
    """Starts at once. The files are read again only after a change that concerns them."""

    def __init__(self, running: WorkerProcess, cluster: Cluster) -> None:
        self._running = running
        self._cluster = cluster
        self._directory = DataDir(running.config.settings.data_dir).cluster.absolute()
        self._paths = WhileUnchanged[list[Path]](monotonic)
        self._checked: object = None
        self.conditions: list[Condition] = []
        self.component = Component("replaced control states", conditions=lambda: self.conditions)
        running.run_every("replaced control states", _STEP_SECONDS, self._step)

    def _step(self) -> None:
        settings, state = self._running.config.settings, self._cluster.state()
        paths = self._paths.get(self._directory, partial(replaced_states.paths_in, self._directory))
        inputs = paths, state.restored, state.kms_keys, state.accounts if self.conditions else None
        if inputs != self._checked:
            found = [condition for path in paths for condition in self._merge(path, state)]
            most = CONDITION_CHARS_MAX  # managers reject a heartbeat with longer texts
            self.conditions = [
                replace(
                    one,
                    subject=settings.node_id,
                    message=f"on {settings.node_id}, {one.message}"[:most],
                    remedy=one.remedy[:most],
                )
                for one in found
            ]
            self._checked = inputs

    def _merge(self, path: Path, state: ClusterState) -> list[Condition]:
        from app.adapters.kms.local import sealing_key_id  # here, because most nodes never see a restore
        from app.services.cluster import survivors

        try:
            replaced = self._running.offload.call(replaced_states.load, path, state)
        except StoreError as error:
            return [codes.STATE_ROLLED_BACK(str(error))]
        if command := survivors.contribution(self._cluster.state(), replaced, sealing_key_id):
            outcome = self._cluster.submit(replace(command, command_id=new_id().hex()))
            if outcome.error:
                raise Unavailable(outcome.message)
            self._running.log.write("warning", "newer control state merged", reason=str(path))
        return list(survivors.replaced_state_conditions(self._cluster.state(), replaced, str(path), sealing_key_id))
