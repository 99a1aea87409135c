"""Endpoints of permissions: inline and attached policies, boundaries, tags, group members, trust, policy versions.

Manual: docs/internals/identity.md
"""

import json
from collections.abc import Mapping
from typing import Any

from app.api.admin.endpoints import AdminRequest, Endpoint, ExtraPermission, Shape, build_endpoints
from app.api.admin.iam import (
    ENTITY_NAMES,
    Document,
    RoleShape,
    document_text,
    entity_common,
    entity_lookup,
    entity_of_path,
    entity_path,
    entity_shape,
)
from app.core.cluster import ManagedPolicy, Role
from app.core.errors import CommandRefused, S3Error
from app.core.limits import ROLE_SESSION_SECONDS
from app.core.model import iso_time_or_empty
from app.core.policy.conditions import tag_condition_keys
from app.services.iam.iam import Iam


class DocumentShape(Shape):
    """A policy document, as a JSON object or as its text."""

    document: Document


class NewVersionShape(DocumentShape):
    """A new version of a managed policy. `default`: make it the default version."""

    default: bool = False


class InlineShape(Shape):
    """An inline policy."""

    name: str
    document: dict[str, Any]


class InlinesShape(Shape):
    """The inline policies of a user, group or role."""

    inline_policies: list[InlineShape]


class VersionShape(Shape):
    """One version of a managed policy."""

    version: str
    default: bool
    created: str
    document: dict[str, Any]


class VersionsShape(Shape):
    """The versions of a managed policy, oldest first."""

    versions: list[VersionShape]


class DefaultShape(Shape):
    """A request to set the default version of a policy. `version`: the new default version, such as "v2"."""

    version: str


class BoundaryShape(Shape):
    """A permissions boundary. `arn`: the ARN of a managed policy, either the account's own or a built-in one."""

    arn: str


class TagsShape(Shape):
    """Tags. They replace all existing tags."""

    tags: dict[str, str]


class TrustShape(Shape):
    """A role's trust policy, and its maximum session duration in seconds."""

    document: Document
    session_seconds_max: int = ROLE_SESSION_SECONDS


_HOLDERS = (("user", "User"), ("group", "Group"), ("role", "Role"))


def permission_endpoints(iam: Iam) -> list[Endpoint]:
    """Every endpoint that reads or changes permissions."""
    endpoints: list[Endpoint] = []
    for kind, word in _HOLDERS:
        endpoints += _inline_policy_endpoints(iam, kind, word) + _attached_policy_endpoints(iam, kind, word)
    for kind, word in (("user", "User"), ("role", "Role")):
        endpoints += _boundary_endpoints(iam, kind, word)
    for kind, word in (("user", "User"), ("role", "Role"), ("policy", "Policy"), ("oidc-provider", "OidcProvider")):
        endpoints.append(_tags_endpoint(iam, kind, word))
    return [*endpoints, *_member_endpoints(iam), _trust_endpoint(iam), *_version_endpoints(iam)]


def _inline_policy_endpoints(iam: Iam, kind: str, word: str) -> list[Endpoint]:
    collection = entity_path(kind) + "/inline-policies"
    path = collection + "/{policy}"

    def inline(request: AdminRequest) -> Mapping[str, str]:
        policies: Mapping[str, str] = iam.find(entity_of_path(request, kind)).inline  # type: ignore[union-attr]
        return policies

    def listed(request: AdminRequest) -> InlinesShape:
        policies = [InlineShape(name=name, document=json.loads(text)) for name, text in sorted(inline(request).items())]
        return InlinesShape(inline_policies=policies)

    def get(request: AdminRequest) -> InlineShape:
        name = request.path_parameters["policy"]
        if name not in inline(request):
            raise CommandRefused("NoSuchEntity", f"The policy with name {name} cannot be found.")
        return InlineShape(name=name, document=json.loads(inline(request)[name]))

    def put(request: AdminRequest) -> None:
        iam.put_inline(
            entity_of_path(request, kind), request.path_parameters["policy"], document_text(request.body.document)
        )

    def delete(request: AdminRequest) -> None:
        iam.delete_inline(entity_of_path(request, kind), request.path_parameters["policy"])

    return build_endpoints(
        entity_common(iam, kind),
        (
            "GET",
            collection,
            f"List{word}Policies",
            f"List the inline policies of a {kind}.",
            listed,
            None,
            InlinesShape,
        ),
        ("GET", path, f"Get{word}Policy", f"Get an inline policy of a {kind}.", get, None, InlineShape),
        ("PUT", path, f"Put{word}Policy", f"Create or replace an inline policy of a {kind}.", put, DocumentShape, None),
        ("DELETE", path, f"Delete{word}Policy", f"Delete an inline policy of a {kind}.", delete, None, None),
    )


def _attached_policy_endpoints(iam: Iam, kind: str, word: str) -> list[Endpoint]:
    path = entity_path(kind) + "/attached-policies/{policy_arn*}"

    def keys(path_parameters: Mapping[str, str], _: Any) -> Mapping[str, tuple[str, ...]]:
        return {"iam:policyarn": (path_parameters["policy_arn"],)}

    def attach(request: AdminRequest) -> None:
        iam.attach(entity_of_path(request, kind), request.path_parameters["policy_arn"])

    def detach(request: AdminRequest) -> None:
        iam.detach(entity_of_path(request, kind), request.path_parameters["policy_arn"])

    return build_endpoints(
        {**entity_common(iam, kind), "keys": keys},
        ("PUT", path, f"Attach{word}Policy", f"Attach a managed policy to a {kind}. Idempotent.", attach, None, None),
        ("DELETE", path, f"Detach{word}Policy", f"Detach a managed policy from a {kind}.", detach, None, None),
    )


def _boundary_endpoints(iam: Iam, kind: str, word: str) -> list[Endpoint]:
    path = entity_path(kind) + "/boundary"

    def keys(_: Mapping[str, str], body: BoundaryShape) -> Mapping[str, tuple[str, ...]]:
        return {"iam:permissionsboundary": (body.arn,)}

    def put(request: AdminRequest) -> None:
        if not request.body.arn:
            raise S3Error("InvalidRequest", "arn is empty. Use DELETE to remove a boundary.")
        iam.set_boundary(entity_of_path(request, kind), request.body.arn)

    def delete(request: AdminRequest) -> None:
        iam.set_boundary(entity_of_path(request, kind), "")

    common = entity_common(iam, kind)
    put_action, delete_action = f"Put{word}PermissionsBoundary", f"Delete{word}PermissionsBoundary"
    return [
        *build_endpoints(
            {**common, "keys": keys},
            ("PUT", path, put_action, f"Set the permissions boundary of a {kind}.", put, BoundaryShape, None),
        ),
        *build_endpoints(
            common, ("DELETE", path, delete_action, f"Remove the permissions boundary of a {kind}.", delete, None, None)
        ),
    ]


def _tags_endpoint(iam: Iam, kind: str, word: str) -> Endpoint:
    def put(request: AdminRequest) -> None:
        iam.set_tags(entity_of_path(request, kind), request.body.tags)

    def keys(_: Mapping[str, str], body: TagsShape) -> Mapping[str, tuple[str, ...]]:
        return tag_condition_keys(body.tags)

    def untag_permission(account_id: str, path_parameters: Mapping[str, str], body: TagsShape) -> list[ExtraPermission]:
        """Replacing all tags removes those that are not in the body."""
        entity = entity_lookup(iam, kind)(account_id, path_parameters)
        removed = tuple(name for name in getattr(entity, "tags", {}) if name not in body.tags)
        resource = iam.arn_of(account_id, kind, path_parameters["name"])
        return [ExtraPermission(resource, f"Untag{word}", {"aws:tagkeys": removed})] if removed else []

    return Endpoint(
        "PUT",
        entity_path(kind) + "/tags",
        f"Tag{word}",
        f"Replace all tags of {ENTITY_NAMES[kind][0]}.",
        put,
        body=TagsShape,
        keys=keys,
        extra_permissions=untag_permission,
        **entity_common(iam, kind),
    )


def _member_endpoints(iam: Iam) -> list[Endpoint]:
    path = entity_path("group") + "/members/{username}"

    def add(request: AdminRequest) -> None:
        iam.set_member(
            request.account, request.path_parameters["name"], request.path_parameters["username"], member=True
        )

    def remove(request: AdminRequest) -> None:
        iam.set_member(
            request.account, request.path_parameters["name"], request.path_parameters["username"], member=False
        )

    return build_endpoints(
        entity_common(iam, "group"),
        ("PUT", path, "AddUserToGroup", "Add a user to a group. Idempotent.", add, None, None),
        ("DELETE", path, "RemoveUserFromGroup", "Remove a user from a group.", remove, None, None),
    )


def _trust_endpoint(iam: Iam) -> Endpoint:
    def put(request: AdminRequest) -> Shape:
        iam.set_trust(
            entity_of_path(request, "role"), document_text(request.body.document), request.body.session_seconds_max
        )
        role = iam.find(entity_of_path(request, "role"))
        assert isinstance(role, Role)
        return entity_shape(iam, iam.account(request.account), role)

    return Endpoint(
        "PUT",
        entity_path("role") + "/trust",
        "UpdateAssumeRolePolicy",
        "Set the trust policy and the maximum session duration of a role.",
        put,
        body=TrustShape,
        response=RoleShape,
        **entity_common(iam, "role"),
    )


def _version_endpoints(iam: Iam) -> list[Endpoint]:
    collection = entity_path("policy") + "/versions"
    path, default_path = collection + "/{version}", entity_path("policy") + "/default"

    def policy(request: AdminRequest) -> ManagedPolicy:
        found = iam.find(entity_of_path(request, "policy"))
        assert isinstance(found, ManagedPolicy)
        return found

    def listed(request: AdminRequest) -> VersionsShape:
        return VersionsShape(versions=_version_shapes(policy(request)))

    def create(request: AdminRequest) -> VersionShape:
        iam.add_version(entity_of_path(request, "policy"), document_text(request.body.document), request.body.default)
        return _version_shapes(policy(request))[-1]

    def get(request: AdminRequest) -> VersionShape:
        name = request.path_parameters["version"]
        for version in _version_shapes(policy(request)):
            if version.version == name:
                return version
        raise CommandRefused("NoSuchEntity", f"Policy version {name} was not found.")

    def delete(request: AdminRequest) -> None:
        iam.remove_version(entity_of_path(request, "policy"), request.path_parameters["version"])

    def put_default(request: AdminRequest) -> None:
        iam.set_default_version(entity_of_path(request, "policy"), request.body.version)

    return build_endpoints(
        entity_common(iam, "policy"),
        ("GET", collection, "ListPolicyVersions", "List the versions of a policy.", listed, None, VersionsShape),
        (
            "POST",
            collection,
            "CreatePolicyVersion",
            "Add a version to a policy.",
            create,
            NewVersionShape,
            VersionShape,
        ),
        ("GET", path, "GetPolicyVersion", "Get a version of a policy.", get, None, VersionShape),
        ("DELETE", path, "DeletePolicyVersion", "Delete a non-default version.", delete, None, None),
        ("PUT", default_path, "SetDefaultPolicyVersion", "Set the default version.", put_default, DefaultShape, None),
    )


def _version_shapes(policy: ManagedPolicy) -> list[VersionShape]:
    return [
        VersionShape(
            version=version.version_id,
            default=version.version_id == policy.default,
            created=iso_time_or_empty(version.created_ms),
            document=json.loads(version.text),
        )
        for version in policy.versions
    ]
