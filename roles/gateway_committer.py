"""The process that commits the object writes of a gateway's workers together. See roles/committer.py."""

from collections.abc import Callable
from contextlib import suppress
from typing import cast

from app.adapters.cluster.local import StateFileFollower
from app.adapters.metadata.mysql import MysqlStore
from app.adapters.metadata.mysql_committer import GatewayCommitter
from app.config.settings import Settings
from app.core.cluster import ClusterState
from app.core.errors import Missing, StoreError, Unavailable
from app.operations.database import gateway_database
from app.operations.node.data_dir import DataDir
from roles import committer


def _open(
    settings: Settings, count: Callable[[str], object], report_bug: Callable[[Exception], object]
) -> GatewayCommitter | None:
    """None while there is no control state or no database, which the agent process reports."""
    directory = DataDir(settings.data_dir)
    try:
        follower = StateFileFollower(directory.cluster)
        store, _ = gateway_database.open_verified(settings, lambda: _newest_state(follower))
    except (Missing, Unavailable):
        return None
    return GatewayCommitter(cast("MysqlStore", store), directory.committer, count, report_bug)


def _newest_state(follower: StateFileFollower) -> ClusterState:
    with suppress(StoreError):  # the workers read the same file, and report it
        follower.refresh()
    return follower.state()


if __name__ == "__main__":
    committer.run(_open)
