"""The parts of an agent process, as the admin API, the metrics and the health model see them."""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from app.core.callbacks import empty_dict
from app.core.health.conditions import Condition
from app.ports.cluster import Cluster
from app.runtime.telemetry.metrics import Readings

if TYPE_CHECKING:
    from app.api.admin.endpoints import Endpoint


class Component(NamedTuple):
    """One part of a process. `gauges` and `conditions` may wait for a store, and raise StoreError.

    `is_costly`: the conditions query the database, and none of them affects readiness."""

    name: str
    endpoints: Sequence["Endpoint"] = ()
    gauges: Callable[[], Readings] = empty_dict
    conditions: Callable[[], Iterable[Condition]] | None = None
    is_costly: bool = False


def endpoints_of(components: Iterable[Component]) -> list["Endpoint"]:
    """The endpoints of all components."""
    return [endpoint for component in components for endpoint in component.endpoints]


def unless_read_only(cluster: Cluster, work: Callable[[], Any], instead: object = False) -> Callable[[], Any]:
    """For work that only a primary does, and for its conditions. At a read-only site the result is `instead`."""
    return lambda: instead if cluster.state().site.is_read_only else work()
