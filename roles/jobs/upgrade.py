"""Starts the finalization of an upgrade, in the agent of a server or gateway."""

from collections.abc import Callable
from time import monotonic
from typing import Final

from app.api.admin.upgrade import upgrade_endpoints
from app.core.cluster.upgrade import ROLLBACK_DAYS
from app.operations.clock import trusted_date
from app.operations.node.data_dir import DataDir, tolerating_full_disk
from app.ports.metadata import MetadataStore
from app.runtime.presence import exists
from app.services.background.upgrade import Upgrade
from app.services.cluster.rollout import Releases
from app.services.context import CommandSubmitter
from roles.node.components import Component
from roles.node.process import WorkerProcess

_STEP_SECONDS: Final = 10.0


def start(
    running: WorkerProcess,
    commands: CommandSubmitter,
    store: MetadataStore,
    older_nodes: Callable[[], Releases],
    catch_up: Callable[[], object],
) -> Component:
    """The process must have its clock guard. `older_nodes`: see Upgrade. `catch_up`: see `upgrade_endpoints`."""
    started_s = monotonic()
    upgrade = Upgrade(commands, store, older_nodes, trusted_date, lambda: int((monotonic() - started_s) * 1000))
    same_release = DataDir(running.config.settings.data_dir).same_release
    is_noted = exists(same_release)

    def note_start() -> None:
        nonlocal is_noted
        if not (is_noted or upgrade.is_finalized):
            upgrade.begin_again()
            is_noted = True
            with tolerating_full_disk():  # the next start then begins the days again
                same_release.touch()

    def step() -> None:
        note_start()
        if upgrade.step():
            running.log.write("info", "upgrade finalized", reason=f"{ROLLBACK_DAYS} days have passed without a hold")

    def prepare() -> None:
        catch_up()
        note_start()

    running.run_every("upgrade", _STEP_SECONDS, step).run_now()
    return Component("upgrade", upgrade_endpoints(upgrade, prepare), conditions=upgrade.conditions)
