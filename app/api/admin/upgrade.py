"""Endpoints for the finalization of an upgrade. Manual: docs/reference/upgrading.md"""

from collections.abc import Callable

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, EndpointFunction, Shape, build_endpoints
from app.core.callbacks import do_nothing
from app.core.cluster.upgrade import ROLLBACK_RELEASE, WAITING_FEATURES
from app.services.background.upgrade import Upgrade


class UpgradeShape(Shape):
    """Whether the last upgrade can be undone."""

    finalized: bool
    held: bool = Field(description="Whether the automatic finalization is on hold.")
    finalizes_ms: int | None = Field(description="When the automatic finalization is due, if it is scheduled.")
    rollback_release: str | None = Field(description="The release that can still be installed.")
    obstacles: list[str] = Field(description="The nodes that prevent the finalization.")
    waiting_features: list[str] = Field(description="What is unavailable until the finalization.")


def upgrade_endpoints(upgrade: Upgrade, catch_up: Callable[[], object]) -> list[Endpoint]:
    """Servers and gateways serve them. `catch_up`: brings this node's control state and files up to date."""

    def after(change: Callable[[], object]) -> EndpointFunction:
        def handle(_: AdminRequest) -> UpgradeShape:
            catch_up()
            change()
            catch_up()
            status = upgrade.status()
            return UpgradeShape(
                finalized=status.finalized,
                held=status.held,
                finalizes_ms=status.finalizes_ms,
                rollback_release=None if status.finalized else ROLLBACK_RELEASE,
                obstacles=list(status.obstacles),
                waiting_features=[] if status.finalized else list(WAITING_FEATURES),
            )

        return handle

    rows = (
        ("GET", "", "GetUpgrade", "Get whether the last upgrade can be undone, and until when.", do_nothing),
        ("POST", "/finalize", "FinalizeUpgrade", "Allow the new formats. This cannot be undone.", upgrade.finalize),
        ("POST", "/hold", "HoldUpgrade", "Prevent the automatic finalization.", upgrade.hold),
        ("POST", "/resume", "ResumeUpgrade", "End the hold, and begin the seven days again.", upgrade.resume),
    )
    return build_endpoints(
        SYSTEM_FIELDS,
        *(
            (method, f"/upgrade{path}", action, summary, after(change), None, UpgradeShape)
            for method, path, action, summary, change in rows
        ),
    )
