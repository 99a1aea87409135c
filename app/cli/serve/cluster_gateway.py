"""`zapfs metadata`: the checks before a gateway starts."""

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


_KIND = NodeKind(
    "gateway",
    "S3",
    lambda s: s.s3_bind,
    inherited_config.GATEWAY,
    inherited_config.GATEWAY_AGENT,
    "",
    _prepare_gateway,
    credentials.node_master_keys,
)
