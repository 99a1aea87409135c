"""The endpoint with which callers check their own S3 permissions."""

from typing import Annotated, Final

from pydantic import Field

from app.api.admin.endpoints import AdminRequest, Endpoint, Shape
from app.core.errors import S3Error
from app.core.limits import KEY_BYTES_MAX
from app.services.auth.own_access import OwnAccess

_CHECKS_MAX: Final = 500  # actions times paths; each evaluates the policies


class AccessQuestionShape(Shape):
    """Actions to check, such as s3:GetObject. `paths`: BUCKET/KEY, or BUCKET/FOLDER/ for any object in a folder."""

    actions: list[Annotated[str, Field(max_length=64)]] = Field(min_length=1)
    paths: list[Annotated[str, Field(max_length=2 * KEY_BYTES_MAX)]]


class OwnAccessShape(Shape):
    """For each path, the actions that are allowed, or that depend on the tags or ACL of an object."""

    allowed: list[list[str]]


def own_access_endpoints(access: OwnAccess) -> list[Endpoint]:
    """For nodes with the metadata database."""

    def check(request: AdminRequest) -> OwnAccessShape:
        actions, paths = request.body.actions, request.body.paths
        if len(actions) * len(paths) > _CHECKS_MAX:
            raise S3Error("InvalidRequest", f"A call can check at most {_CHECKS_MAX} pairs of an action and a path.")
        return OwnAccessShape(allowed=access.allowed(request.call, actions, paths))

    return [
        Endpoint(
            "POST",
            "/own-access",
            "GetOwnAccess",
            "Check which S3 actions the caller may perform.",
            check,
            body=AccessQuestionShape,
            response=OwnAccessShape,
            s3_permissions="no permission",
            deniable=False,
            only_reads=True,
        )
    ]
