"""The endpoint that creates the users and policies which another store has exported."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from app.api.admin.endpoints import AdminRequest, Endpoint, ExtraPermission, Shape
from app.core.limits import IDENTITY_EXPORT_BYTES_MAX
from app.ports.remotes import Remotes

if TYPE_CHECKING:
    from app.services.iam.identity_import import IdentityImport

_NEEDED: Final = (
    *(f"Create{word}" for word in ("User", "Group", "Role", "Policy", "AccessKey")),
    *(f"{verb}{word}Policy" for verb in ("Attach", "Put") for word in ("User", "Group", "Role")),
    "PutUserPermissionsBoundary",
)
"""An import can do all of this, so the caller needs each permission."""


class ImportedShape(Shape):
    """The result of an import or a dry run. `source`: the product that exported the file. `refused`: entities that
    could not be created, with the reasons. `remarks`: differences from the source. `incomplete`: the remarks on items
    that exist at the source but not on this server. The import is complete if `refused` and `incomplete` are empty."""

    source: str
    created: list[str]
    refused: list[str]
    remarks: list[str]
    incomplete: list[str]


class RemoteImportShape(Shape):
    """An import from a running MinIO. `root_user`: its root user, by default the access key of the remote."""

    remote: str
    root_user: str = ""
    dry_run: bool = False


def import_endpoints(identities: Callable[[], "IdentityImport"], remotes: Remotes) -> list[Endpoint]:
    """For processes that submit commands."""

    def run(request: AdminRequest) -> ImportedShape:
        dry_run = request.query.get("dry_run", "") not in ("", "false", "0")
        root_user = request.query.get("root_user", "")
        report = identities().run(request.account, request.content, dry_run=dry_run, root_user=root_user)
        return ImportedShape(**report._asdict())

    def run_remote(request: AdminRequest) -> ImportedShape:
        from app.services.iam.identity_import import fetch_minio_export  # most servers do not need it

        identities().require_operator(request.call.caller.account_id)  # SYSTEM_SCOPE has no account for _permissions
        body = request.body
        content, key = fetch_minio_export(remotes, body.remote)
        report = identities().run(request.account, content, dry_run=body.dry_run, root_user=body.root_user or key)
        return ImportedShape(**report._asdict())

    summary = (
        "Create the users, groups, roles, policies and keys in the body, which is an export from MinIO, SeaweedFS or "
        "AWS. A repeated import applies the source's changes to imported users that were not changed locally."
    )
    return [
        Endpoint(
            "POST",
            "/iam/import",
            "ImportIdentities",
            summary,
            run,
            response=ImportedShape,
            query={
                "dry_run": "true: only report what would be created.",
                "root_user": "The name of MinIO's root user, whose service accounts become administrators.",
            },
            extra_permissions=_permissions,
            body_bytes_max=IDENTITY_EXPORT_BYTES_MAX,
        ),
        Endpoint(
            "POST",
            "/iam/import-remote",
            "ImportRemoteIdentities",
            "Import the users, groups, policies and service accounts of a remote that is MinIO. For the operator only.",
            run_remote,
            body=RemoteImportShape,
            response=ImportedShape,
            extra_permissions=_permissions,
        ),
    ]


def _permissions(account_id: str, _: Mapping[str, str], __: Any) -> list[ExtraPermission]:
    return [ExtraPermission(f"arn:aws:iam::{account_id}:*", action) for action in _NEEDED]
