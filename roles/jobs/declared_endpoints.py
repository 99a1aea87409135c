"""The endpoints of `zapfs admin apply`. Their code is loaded on first use, so it does not delay the start."""

from collections.abc import Callable
from functools import cache

from app.adapters.kms.local import Sealer
from app.api.admin.app import AdminAuthenticator
from app.api.admin.declared.endpoints import DeclaredState, declared_state_endpoints
from app.api.admin.endpoints import Endpoint
from app.config.settings import Settings
from roles.jobs.transfers import BackgroundDeps


def build(
    settings: Settings,
    deps: BackgroundDeps,
    sealer: Sealer,
    authenticator: AdminAuthenticator,
    *preparations: Callable[[], object],
) -> list[Endpoint]:
    """Build the endpoints for declared state.

    `preparations`: run before each request. They bring the control state up to date, and raise Unavailable while
    the database must not be used.
    """

    @cache
    def applier() -> DeclaredState:
        from roles.jobs.declared_state import DeclaredDeps, build_applier

        declared = DeclaredDeps(deps.store, deps.cluster, lambda: deps.remotes)
        return build_applier(settings, declared, sealer, authenticator, preparations)

    return declared_state_endpoints(applier)
