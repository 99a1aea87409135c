"""The endpoint by which an operator accepts a database that the gateways refuse. Manual: docs/reference/database.md"""

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, build_endpoints
from app.api.admin.harm import HarmShape, harm_shapes
from app.ports.metadata import MetadataStore
from app.services.cluster.database_binding import DatabaseBinding
from app.services.database_harm import older_database_harm


class DatabaseAcceptanceShape(Shape):
    """The result of accepting a database.

    `accepted`: false if the database was already the right one. `message`: the next step. Only the operator's root
    user gets examples of `harm`.
    """

    accepted: bool
    database_id: str
    position: int
    message: str
    harm: list[HarmShape]


_ACCEPTED = (
    "Garbage collection and lifecycle rules are paused. Run `zapfs fsck`. Run `zapfs admin gc resume` once you are "
    "sure that no newer database will be restored."
)


def cluster_database_endpoints(binding: DatabaseBinding, store: MetadataStore) -> list[Endpoint]:
    """Gateways serve them."""

    def accept(request: AdminRequest) -> DatabaseAcceptanceShape:
        accepted, mark = binding.accept()
        message = _ACCEPTED if accepted else "This is the cluster's current database; nothing was changed."
        found = older_database_harm(store) if accepted else ()
        harm = harm_shapes(each if request.call.caller.root else each._replace(examples=()) for each in found)
        return DatabaseAcceptanceShape(
            accepted=accepted, harm=harm, message=message, database_id=mark.database_id, position=mark.position
        )

    summary = "Accept an empty, older or foreign metadata database as the cluster's, and pause garbage collection."
    row = "POST", "/cluster/accept-database", "AcceptDatabase", summary, accept, None, DatabaseAcceptanceShape
    return build_endpoints(SYSTEM_FIELDS, row)
