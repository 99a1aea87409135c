"""`zapfs file`: the checks before a file host starts. All its processes inherit what this module imports."""

import ipaddress
from pathlib import Path

from app.adapters.cluster.local import StateFileFollower
from app.cli.output import print_error
from app.cli.serve import cluster_node, disk_checks
from app.cli.serve.cluster_node import NodeKind
from app.config.settings import Settings
from app.core.blob_protocol import TLS_OFF
from app.core.errors import Missing
from app.operations.node.data_dir import DataDir, InvalidSetting
from app.operations.storage import local_devices
from app.runtime.crash_log import record_crashes
from roles.node import inherited_config


def run(settings: Settings) -> int:
    """Serve until stopped; returns the exit code, see Supervisor.run."""
    return cluster_node.run(settings, _KIND)


def _prepare_host(settings: Settings) -> None:
    if not settings.devices:
        raise InvalidSetting("devices is required: set it to the directories in which this host stores data")
    if not settings.zone:
        raise InvalidSetting("zone is empty: set it to the name of this host's zone, or remove the setting")
    if not settings.advertise and ipaddress.ip_address(settings.blob_bind.host).is_unspecified:
        raise InvalidSetting(
            "advertise is required because blob_bind listens on all addresses: set it to the address at which other "
            "nodes reach this host"
        )
    if settings.node_tls != TLS_OFF and settings.worker_class != "lean":
        raise InvalidSetting("node_tls requires worker_class = lean on a file host: remove the setting worker_class")
    record_crashes(settings.data_dir)
    for line in local_devices.prepare_devices(settings, _cluster_id(settings), print_error).down:
        print_error(f"starting without a device: {line}")
    disk_checks.warn_about_disks(map(Path, settings.devices), settings.disk_reserve_bytes)


def _cluster_id(settings: Settings) -> str:
    """The id of the cluster at the last run of this node, "" if there was none."""
    try:
        return StateFileFollower(DataDir(settings.data_dir).cluster).state().cluster_id
    except Missing:
        return ""


_KIND = NodeKind(
    "file host",
    "blobs",
    lambda s: s.blob_bind,
    inherited_config.FILE_HOST,
    inherited_config.FILE_HOST_AGENT,
    "/health",
    _prepare_host,
    lambda _: (),
)
