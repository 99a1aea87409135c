"""Finds the harm that clients would suffer if this follower became the primary now.

A **feature** is the name of something that clients may rely on, and that each site configures for itself, such as
"storage class FAST". The sites compare these names, so they are never changed.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from app.core.cluster import ClusterState
from app.core.errors import Unavailable
from app.core.foreign_text import inert
from app.core.harm import UNAVAILABLE, UNREADABLE, Harm, summarize
from app.core.health import codes
from app.core.health.conditions import CRITICAL, READS, UNKNOWN, WRITES, Condition
from app.core.health.verdict import kind_of
from app.core.key_services import HeldMaterial
from app.core.s3.headers import STANDARD
from app.ports.key_services import KeyRefused, KeyServices
from app.services.census import register
from app.services.kms import held_materials
from app.sites.local_site import LocalSite

_LOST: Final = "versions that are unreadable at the follower"
_KEY_SERVICES: Final = "key services that the follower cannot use"
_FAULTS: Final = "faults of the follower"
_FEATURES: Final = "settings of the primary that the follower lacks"
_KEYS_MAX: Final = 100  # of each key service, that one check asks for


def class_features(storage_classes: Iterable[str]) -> set[str]:
    """Those of these storage classes."""
    return {f"storage class {name}" for name in storage_classes if name != STANDARD}


def features_of(state: ClusterState, configured: Collection[str]) -> tuple[str, ...]:
    """All features of a site. `configured`: those of its settings."""
    return tuple(sorted({*configured, *class_features((*state.placement.classes, *state.tiers))}))


class Fitness:
    """Checks this site. `configured`: the features of its settings. `conditions()`: of its health."""

    def __init__(
        self,
        local: LocalSite,
        configured: Collection[str],
        key_services: KeyServices,
        conditions: Callable[[], Iterable[Condition]],
    ) -> None:
        self._local = local
        self._configured = configured
        self._key_services = key_services
        self._conditions = conditions
        self._losses = register.LossRegister(local.store)

    def harms(self, features: Iterable[str] | None) -> tuple[Harm, ...]:
        """Check now. `features`: of the primary; None if they are unknown. Raises StoreError."""
        lacking = sorted(set(features or ()).difference(features_of(self._local.state, self._configured)))
        return summarize(
            [
                Harm(UNREADABLE, _LOST, self._losses.count(register.UNREADABLE), (), not self._losses.is_identifying()),
                *self._key_service_harms(),
                *(Harm(UNAVAILABLE, _FAULTS, 1, (each.message,)) for each in self._conditions() if _is_fault(each)),
                *(Harm(UNAVAILABLE, _FEATURES, 1, (inert(name),)) for name in lacking),
            ]
        )

    def _key_service_harms(self) -> Iterator[Harm]:
        """Each key of a service is asked for its newest material."""
        newest: dict[str, dict[str, HeldMaterial]] = {}
        for held in held_materials(self._local.state):
            newest.setdefault(held.service, {}).setdefault(held.key, held)
        for service, materials in newest.items():
            try:
                for held in list(materials.values())[:_KEYS_MAX]:
                    self._key_services.open(held, writing=True)
            except (KeyRefused, Unavailable) as error:
                yield Harm(UNREADABLE, _KEY_SERVICES, 1, (inert(f"{service} ({error})"),))


def _is_fault(condition: Condition) -> bool:
    """A follower refuses writes with 503, which counts as a failing request. The loss register is read directly."""
    if condition.code == codes.REQUESTS_FAILING.code:
        return False
    if condition.code == codes.OBJECTS_UNREADABLE.code and not condition.subject:
        return False
    is_doubtful = condition.severity == UNKNOWN and bool(kind_of(condition).blocks & (READS | WRITES))
    return condition.severity == CRITICAL or is_doubtful
