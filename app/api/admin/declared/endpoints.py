"""The endpoints of declared state, and the one that creates a bucket. Manual: docs/reference/declared-state.md"""

from collections.abc import Callable
from typing import Any, Final, Protocol

from app.api.admin.endpoints import AdminRequest, Endpoint, Shape
from app.core.limits import SEED_BYTES_MAX

_PATH: Final = "/declared-state"


class DeclarationShape(Shape):
    """A request to apply declared state.

    `state`: the tables of a file for `zapfs admin apply`, with documents and secrets in place of the keys that
    name files and environment variables. `dry_run`: only report the changes.
    """

    state: dict[str, Any]
    dry_run: bool = False


class DeclaredChangeShape(Shape):
    """One change. `subject`: such as "bucket photos". `setting`: "" if the subject is created. `status`: planned (in
    a dry run), applied, failed (possibly applied in part) or skipped (after a failure)."""

    subject: str
    setting: str
    before: Any
    after: Any
    status: str


class AppliedShape(Shape):
    """The changes in their order. `failure`: why one of them failed, "" if none did."""

    changes: list[DeclaredChangeShape]
    failure: str


class ExportedShape(Shape):
    """The exported declared state.

    `state`: the buckets, users, groups and policies of the caller's account, without secrets.
    """

    state: dict[str, Any]


class NewBucketShape(Shape):
    """A new bucket of the caller's account. `object_lock`: enable object lock, and versioning with it."""

    name: str
    object_lock: bool = False


class DeclaredState(Protocol):
    """What the endpoints call: the Applier of applier.py."""

    def apply(self, request: AdminRequest) -> AppliedShape: ...

    def export(self, request: AdminRequest) -> ExportedShape: ...

    def create_bucket(self, request: AdminRequest, name: str, *, object_lock: bool) -> None: ...


def declared_state_endpoints(applier: Callable[[], DeclaredState]) -> list[Endpoint]:
    """Nodes with the metadata database serve them. `applier` is called for each request, so it can load on first
    use."""

    def create(request: AdminRequest) -> NewBucketShape:
        applier().create_bucket(request, request.body.name, object_lock=request.body.object_lock)
        return NewBucketShape(name=request.body.name, object_lock=request.body.object_lock)

    each = "Each step also needs the permission of its own admin or S3 operation."
    return [
        Endpoint(
            "PUT",
            _PATH,
            "PutDeclaredState",
            f"Make buckets, users, groups and policies match a declaration. Nothing changes if it is invalid. {each}",
            lambda request: applier().apply(request),
            body=DeclarationShape,
            response=AppliedShape,
            body_bytes_max=SEED_BYTES_MAX,
        ),
        Endpoint(
            "GET",
            _PATH,
            "GetDeclaredState",
            f"Export buckets, users, groups and policies as a declaration, without secrets. {each}",
            lambda request: applier().export(request),
            response=ExportedShape,
        ),
        Endpoint(
            "POST",
            "/buckets",
            "CreateBucket",
            "Create a bucket. The caller also needs s3:CreateBucket.",
            create,
            body=NewBucketShape,
            response=NewBucketShape,
            status=201,
            resource=lambda _, __, body: f"arn:aws:zapfs:::buckets/{getattr(body, 'name', '*')}",
        ),
    ]
