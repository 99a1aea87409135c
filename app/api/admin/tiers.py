"""Endpoints of tiers: storage classes whose data is stored at remotes."""

from dataclasses import asdict

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, build_endpoints
from app.core.model import iso_time_or_empty
from app.services.tiering.admin import TierAdmin, TierOptions, TierUse


class NewTierShape(Shape):
    """A new tier. `storage_class`: its name. `bucket`: the bucket at the remote; "{bucket}" in it stands for the name
    of the local bucket. `archive`: an object must be restored before it can be read. `remote_class`: the storage class
    at the remote. `keeps_names`: objects keep their names at the remote, in a versioned bucket. `hides_size`: HEAD
    reports a size of 0 while the data is only at the remote. `untried`: add the tier without a test write."""

    storage_class: str
    remote: str
    bucket: str
    prefix: str = ""
    archive: bool = False
    remote_class: str = ""
    keeps_names: bool = False
    hides_size: bool = False
    untried: bool = False


class TierShape(Shape):
    """A tier. `objects`: versions stored in it. `waiting`: versions to be moved to it. `unused`: remote objects that
    are being uploaded or await deletion. All are counted up to 100,000. `emptying`: the objects are being moved back to
    local storage. `error`: the last failure, at `error_at`."""

    storage_class: str
    remote: str
    bucket: str
    prefix: str
    archive: bool
    remote_class: str
    keeps_names: bool
    hides_size: bool
    created: str
    objects: int
    waiting: int
    emptying: bool
    unused: int
    error: str
    error_at: str


class TiersShape(Shape):
    """Every tier, by storage class."""

    tiers: list[TierShape]


_TIERS = "/tiers"
_TIER = _TIERS + "/{storage_class}"


def tier_endpoints(tiers: TierAdmin) -> list[Endpoint]:
    """For processes that submit commands and have the metadata database."""

    def list_tiers(_: AdminRequest) -> TiersShape:
        return TiersShape(tiers=[_shape(use) for use in tiers.list_tiers()])

    def create(request: AdminRequest) -> TierShape:
        fields = request.body.model_dump(exclude={"storage_class", "untried"})
        return _shape(tiers.add(request.body.storage_class, TierOptions(**fields), untried=request.body.untried))

    def get(request: AdminRequest) -> TierShape:
        return _shape(tiers.find(request.path_parameters["storage_class"]))

    def delete(request: AdminRequest) -> None:
        tiers.remove(request.path_parameters["storage_class"])

    def empty(request: AdminRequest) -> None:
        tiers.empty(request.path_parameters["storage_class"])

    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", _TIERS, "ListTiers", "List tiers.", list_tiers, None, TiersShape),
        (
            "POST",
            _TIERS,
            "CreateTier",
            "Create a tier: a storage class whose data is stored at a remote.",
            create,
            NewTierShape,
            TierShape,
        ),
        ("GET", _TIER, "GetTier", "Get a tier.", get, None, TierShape),
        ("DELETE", _TIER, "DeleteTier", "Remove an empty tier.", delete, None, None),
        ("POST", _TIER + "/empty", "EmptyTier", "Move all objects of a tier back to local storage.", empty, None, None),
    )


def _shape(use: TierUse) -> TierShape:
    fields = {**asdict(use.tier), "created": iso_time_or_empty(use.tier.created_ms)}
    del fields["created_ms"]
    status = {name: getattr(use, name) for name in ("objects", "waiting", "unused", "emptying", "error")}
    return TierShape(**fields, **status, error_at=iso_time_or_empty(use.error_ms))
