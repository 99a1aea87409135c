"""The metrics of a cluster's database members, database backups and single points of failure."""

import math
from collections import Counter
from collections.abc import Mapping

from app.core.placement.database_report import MEMBER_STATES, BackupReport
from app.services.cluster.metadata_status import COMPONENTS, MetadataStatus
from app.services.cluster.shard_status import Labels, shard_gauges


def database_gauges(status: MetadataStatus, now_ms: int) -> dict[str, tuple[str, float | Mapping[Labels, float]]]:
    """Name -> (help, value, or values by labels)."""
    states, backup = Counter(member.state for member in status.members), status.backup or BackupReport()
    writers = {member.address: member.is_writer for member in status.members} or {"none": False}
    excluded = {member.address: member.symptom for member in status.members if member.symptom}
    return {
        "zapfs_single_point_of_failure": (
            "1 for each component that is a single point of failure: database, gateway, manager, backup.",
            {(("component", name),): float(name in status.single_components) for name in COMPONENTS},
        ),
        "zapfs_database_members": (
            "Members of a replicated database by state.",
            {(("state", state),): float(states[state]) for state in MEMBER_STATES},
        ),
        "zapfs_database_member_excluded": (
            "1 for each member that the others have excluded, with its symptom.",
            {(("member", name), ("symptom", symptom)): 1.0 for name, symptom in excluded.items()}
            or {(("member", "none"), ("symptom", "none")): 0.0},
        ),
        "zapfs_database_writer": (
            "1 for the member of a replicated database that is the writer.",
            {(("member", address),): float(is_writer) for address, is_writer in writers.items()},
        ),
        "zapfs_database_lag_transactions": (
            "Transactions that the slowest database member has received but not applied.",
            float(max((member.lag or 0 for member in status.members), default=0)),
        ),
        "zapfs_database_backup_age_seconds": (
            "Seconds since the newest verified database backup began.",
            abs(now_ms - backup.last_ms) / 1000 if backup.last_ms else math.inf,
        ),
        "zapfs_database_backup_interval_seconds": (
            "Seconds between database backups; 0 without a schedule.",
            float(backup.interval_s),
        ),
        "zapfs_database_backup_failed": ("1 if the last database backup failed.", float(bool(backup.error))),
        **shard_gauges(status.shards),
    }
