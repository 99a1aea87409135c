"""Whether MinIO's extensions may be used on this node."""

from collections.abc import Callable

from app.config.settings import Settings
from app.core.cluster.state import MINIO_EXTENSIONS
from app.core.s3.compatibility import Extensions
from app.ports.cluster import Cluster


def minio_extensions(settings: Settings, cluster: Cluster) -> Callable[[], Extensions]:
    """A function, because the response changes when the last node of a cluster is upgraded."""
    return lambda: Extensions.of(
        is_enabled=settings.minio_compatibility, are_readable=cluster.state().all_nodes_read(MINIO_EXTENSIONS)
    )
