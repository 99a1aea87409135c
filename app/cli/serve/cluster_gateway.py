"""`zapfs metadata`: the checks before a gateway starts."""

import socket

from app.cli.serve import cluster_node, prefork
from app.cli.serve.cluster_node import NodeKind
from app.config.settings import Settings
from app.operations.node import credentials
from app.operations.node.data_dir import InvalidSetting, require_unmoved_database
from app.operations.storage import stores
from roles.jobs.notification_targets import check_targets
from roles.node import inherited_config


def run(settings: Settings) -> int:
    """Serve until stopped; returns the exit code, see Supervisor.run."""
    if settings.metadata_url:
        prefork.share(["app.adapters.metadata.mysql"])
    return cluster_node.run(settings, _KIND)


def _prepare_gateway(settings: Settings) -> None:
    if not credentials.node_master_keys(settings):
        raise InvalidSetting("iam_master_key is required to verify signatures, and must be the same as on the managers")
    check_targets(settings)
    if not settings.metadata_url:
        require_unmoved_database(settings.data_dir)
        stores.migrate_metadata(settings)


def _wait_for_database(settings: Settings, s3: socket.socket, operations: socket.socket) -> None:
    if settings.metadata_url:
        from app.cli.serve.database_wait import wait_for_database  # loads PyMySQL, which SQLite does not need

        wait_for_database(settings, s3, operations)


_KIND = NodeKind(
    "gateway",
    "S3",
    lambda s: s.s3_bind,
    inherited_config.GATEWAY,
    inherited_config.GATEWAY_AGENT,
    "",
    _prepare_gateway,
    credentials.node_master_keys,
    _wait_for_database,
)
