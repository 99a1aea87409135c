"""Endpoints for unreadable objects. Manual: docs/reference/health.md"""

from collections.abc import Callable
from typing import Annotated

from pydantic import Field

from app.api.admin.endpoints import SYSTEM_SCOPE, AdminRequest, Endpoint, Shape, UntypedResponse
from app.core.errors import CommandRefused
from app.core.health.census_report import CensusReport
from app.core.limits import REASON_CHARS_MAX
from app.services.census.admin import Losses, LossSelection

_AFTER = {"after": "The `next` of the previous page."}


class LossAcknowledgementShape(Shape):
    """The losses to acknowledge: those of a `bucket`, optionally below a `prefix`, or `all`."""

    reason: Annotated[str, Field(pattern=r"\S", max_length=REASON_CHARS_MAX)]
    bucket: str = ""
    prefix: str = ""
    all: bool = False


def loss_endpoints(
    losses: Losses, report: Callable[[], CensusReport], acknowledged: Callable[[bool], None]
) -> list[Endpoint]:
    """Nodes with the metadata database serve them. `acknowledged` is called with whether all losses were selected."""

    def incomplete() -> str:
        return "more objects are being identified" if report().is_identifying else report().unconfirmed

    def listed(request: AdminRequest) -> UntypedResponse:
        selection = LossSelection(*(request.query.get(name, "") for name in LossSelection._fields))
        page = losses.listed(selection, acknowledged=request.query.get("acknowledged", "").lower() == "true")
        return UntypedResponse({**page, "incomplete": incomplete(), "checked_ms": report().checked_ms})

    def acknowledge(request: AdminRequest) -> UntypedResponse:
        body = request.body
        if body.all == bool(body.bucket) or (body.all and body.prefix):
            raise CommandRefused("InvalidInput", "Specify either a bucket, optionally with a prefix, or --all.")
        page = losses.acknowledge(LossSelection(body.bucket, body.prefix, request.query.get("after", "")), body.reason)
        acknowledged(body.all)
        return UntypedResponse({**page, "incomplete": incomplete()})

    query = {
        "bucket": "Only objects of this bucket.",
        "prefix": "Only keys with this prefix.",
        "acknowledged": "true: list the acknowledged losses instead.",
    }
    shown = "List the unreadable object versions of all accounts. `incomplete`: why there may be more."
    accepted = "Remove a page of unreadable object versions from the verdict, and list them. Nothing is deleted."
    return [
        Endpoint(
            "GET", "/losses", "ListLosses", shown, listed, SYSTEM_SCOPE, None, UntypedResponse, query=query | _AFTER
        ),
        Endpoint(
            "POST",
            "/losses/acknowledge",
            "AcknowledgeLosses",
            accepted,
            acknowledge,
            SYSTEM_SCOPE,
            LossAcknowledgementShape,
            UntypedResponse,
            query=_AFTER,
        ),
    ]
