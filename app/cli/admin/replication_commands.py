"""The commands of `zapfs admin` about replication."""

from collections.abc import Mapping
from typing import Final

from app.cli.admin.spec import AdminCommand, given_fields

REPLICATION_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "status": AdminCommand(
        "show each bucket's replication destinations, backlog and last error",
        "GET",
        "/v1/replication",
        (),
        ("bucket",),
        query=("bucket",),
        columns=("bucket", "destination", "waiting", "lag_s", "completed", "failed", "error"),
    ),
    "resync": AdminCommand(
        "replicate a bucket's existing versions, or with --failed the versions that a destination rejected",
        "POST",
        "/v1/replication/{bucket}/resync",
        ("bucket",),
        ("failed!",),
        given_fields("failed"),
    ),
}
