"""Endpoints of replication: the status of each bucket, and resynchronization."""

from app.api.admin.endpoints import SYSTEM_SCOPE, AdminRequest, Endpoint, Shape
from app.core.model import iso_time_or_empty
from app.services.replication.admin import ReplicationStatus, RouteStatus


class RouteShape(Shape):
    """The replication of a bucket to one destination. `active`: a rule currently replicates to it. `waiting`: versions
    not sent yet, counted up to 100,000. `lag_s`: seconds since the oldest of them was written. `completed`, `failed`:
    total versions. `failed_since_resync`: the failures that no resync has retried. `resyncing`: existing versions are
    being queued. `error`: the last error. `stopped`: the destination belongs to a different account than the one to
    which the rule is bound. `diverged`: keys whose current version was deleted permanently since the last resync, so
    that the destination serves another version; a lower bound."""

    bucket: str
    destination: str
    active: bool
    waiting: int
    lag_s: int
    completed: int
    failed: int
    failed_since_resync: int
    resyncing: bool
    error: str
    error_at: str
    stopped: bool = False
    diverged: int = 0


class ReplicationShape(Shape):
    """Replication status by bucket and destination."""

    routes: list[RouteShape]


class ResyncShape(Shape):
    """A request to replicate existing versions again. `failed`: only versions that a destination rejected."""

    failed: bool = False


def replication_endpoints(replication: ReplicationStatus) -> list[Endpoint]:
    """Nodes with the metadata database serve them."""

    def status(request: AdminRequest) -> ReplicationShape:
        found = replication.status(request.query.get("bucket", ""))
        return ReplicationShape(routes=[_shape(route) for route in found])

    def resync(request: AdminRequest) -> None:
        replication.resync(request.path_parameters["bucket"], only_failed=request.body.failed)

    return [
        Endpoint(
            "GET",
            "/replication",
            "GetReplicationStatus",
            "List replication destinations, with the backlog and last error of each.",
            status,
            SYSTEM_SCOPE,
            response=ReplicationShape,
            query={"bucket": "only this bucket"},
        ),
        Endpoint(
            "POST",
            "/replication/{bucket}/resync",
            "ResyncReplication",
            "Replicate the existing versions of a bucket.",
            resync,
            SYSTEM_SCOPE,
            body=ResyncShape,
        ),
    ]


def _shape(route: RouteStatus) -> RouteShape:
    fields = route._asdict()
    return RouteShape(error_at=iso_time_or_empty(fields.pop("error_ms")), **fields)
