"""IAM's actions on managed policies, and on the inline and attached policies, boundaries and tags of identities.

Built-in policies can be read and attached, not changed. Names and errors are those of
https://docs.aws.amazon.com/IAM/latest/APIReference/API_Operations.html
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from app.api.iam.request import (
    BUILT_IN_MANAGED_POLICIES,
    GROUP,
    NO_POLICY_USES,
    ROLE,
    USER,
    ConditionKeys,
    EntityKind,
    IamAction,
    IamRequest,
    ResultValues,
    count_policy_uses,
    encode_policy_text,
    paginate,
    policy_values,
    policy_version_values,
)
from app.core.cluster import Group, ManagedPolicy, Role, User, Who, entity_arn
from app.core.cluster.state import BUILT_IN_POLICY_PREFIX, find_managed_policy
from app.core.errors import CommandRefused, S3Error
from app.core.policy.conditions import tag_condition_keys
from app.services.iam.iam import EntityFields

_POLICY: Final = EntityKind("policy", "PolicyName", "Policy")
_SCOPES: Final = ("All", "AWS", "Local")
_USAGES: Final = ("PermissionsPolicy", "PermissionsBoundary")
_FILTERS: Final = ("User", "Role", "Group", "LocalManagedPolicy", "AWSManagedPolicy")


def create_policy(request: IamRequest) -> ResultValues:
    name = request.required("PolicyName")
    tags = request.require_creation_allowed(_POLICY, name)
    fields = EntityFields(
        path=request.text("Path", "/"),
        tags=tags,
        document=request.required("PolicyDocument"),
        description=request.text("Description"),
    )
    policy = request.use_cases.iam.create(Who(request.account.name, "policy", name), fields)
    assert isinstance(policy, ManagedPolicy)
    return {"Policy": policy_values(request.account, policy, NO_POLICY_USES)}


def get_policy(request: IamRequest) -> ResultValues:
    return {"Policy": policy_values(request.account, _authorized_policy(request), count_policy_uses(request.account))}


def list_policies(request: IamRequest) -> ResultValues:
    prefix, scope = request.path_prefix(), request.one_of("Scope", *_SCOPES)
    usage, only_attached = request.one_of("PolicyUsageFilter", *_USAGES), request.flag("OnlyAttached")
    request.require_allowed(request.arn(f"policy{prefix}"))
    account, uses = request.account, count_policy_uses(request.account)
    own_policies = (
        {}
        if scope == "AWS"
        else {entity_arn(account.account_id, policy): policy for policy in account.policies.values()}
    )
    built_in = {} if scope == "Local" else BUILT_IN_MANAGED_POLICIES

    def is_selected(policy_arn: str, policy: ManagedPolicy) -> bool:
        attached, as_boundary = uses.attached[policy_arn], uses.boundaries[policy_arn]
        used = {"PermissionsPolicy": attached, "PermissionsBoundary": as_boundary}.get(usage, attached + as_boundary)
        return policy.path.startswith(prefix) and (used > 0 or not (only_attached or usage))

    selected = (
        (_page_position(policy_arn, policy), policy)
        for policy_arn, policy in {**built_in, **own_policies}.items()
        if is_selected(policy_arn, policy)
    )
    page, paging = paginate(request, selected)
    return {"Policies": [policy_values(account, policy, uses, whole=False) for policy in page], **paging}


def _page_position(policy_arn: str, policy: ManagedPolicy) -> str:
    """Sorted by name. An account's policy may have the name of a built-in one, so the name alone is not unique."""
    return f"{policy.name} {policy_arn.startswith(BUILT_IN_POLICY_PREFIX)}"


def delete_policy(request: IamRequest) -> ResultValues:
    request.use_cases.iam.delete(_authorized_own_policy(request))
    return {}


def create_policy_version(request: IamRequest) -> ResultValues:
    who, default = _authorized_own_policy(request), request.flag("SetAsDefault")
    request.use_cases.iam.add_version(who, request.required("PolicyDocument"), default)
    policy = request.account.policies[who.name]
    return {"PolicyVersion": policy_version_values(policy, policy.versions[-1], whole=False)}


def get_policy_version(request: IamRequest) -> ResultValues:
    policy, version_id = _authorized_policy(request), request.required("VersionId")
    version = next((version for version in policy.versions if version.version_id == version_id), None)
    if version is None:
        text = f"Policy {request.text('PolicyArn')} version {version_id} does not exist or is not attachable."
        raise CommandRefused("NoSuchEntity", text)
    return {"PolicyVersion": policy_version_values(policy, version)}


def list_policy_versions(request: IamRequest) -> ResultValues:
    policy = _authorized_policy(request)
    numbered = ((f"{int(version.version_id[1:]):09d}", version) for version in policy.versions)
    page, paging = paginate(request, numbered)
    return {"Versions": [policy_version_values(policy, version, whole=False) for version in page], **paging}


def delete_policy_version(request: IamRequest) -> ResultValues:
    request.use_cases.iam.remove_version(_authorized_own_policy(request), request.required("VersionId"))
    return {}


def set_default_policy_version(request: IamRequest) -> ResultValues:
    request.use_cases.iam.set_default_version(_authorized_own_policy(request), request.required("VersionId"))
    return {}


def list_entities_for_policy(request: IamRequest) -> ResultValues:
    _authorized_policy(request)
    policy_arn, prefix = request.required("PolicyArn"), request.path_prefix()
    entity_filter, usage = request.one_of("EntityFilter", *_FILTERS), request.one_of("PolicyUsageFilter", *_USAGES)
    users_of_policy = (
        (f"{kind}/{entity.name}", (kind, entity))
        for kind, entity in _all_policy_holders(request)
        if entity_filter in ("", kind) and entity.path.startswith(prefix) and _is_using(entity, policy_arn, usage)
    )
    page, paging = paginate(request, users_of_policy)
    lists: dict[str, list[ResultValues]] = {"Group": [], "User": [], "Role": []}
    for kind, entity in page:
        lists[kind].append({f"{kind}Name": entity.name, f"{kind}Id": entity.unique_id})
    return {"PolicyGroups": lists["Group"], "PolicyUsers": lists["User"], "PolicyRoles": lists["Role"], **paging}


def _all_policy_holders(request: IamRequest) -> Iterator[tuple[str, User | Group | Role]]:
    account = request.account
    for user in account.users.values():
        yield "User", user
    for group in account.groups.values():
        yield "Group", group
    for role in account.roles.values():
        yield "Role", role


def _is_using(entity: User | Group | Role, policy_arn: str, usage: str) -> bool:
    is_boundary = not isinstance(entity, Group) and entity.boundary == policy_arn
    if usage == "PermissionsBoundary":
        return is_boundary
    return policy_arn in entity.attached or (is_boundary and not usage)


def tag_policy(request: IamRequest) -> ResultValues:
    tags = request.tags()
    who = _authorized_own_policy(request, tag_condition_keys(tags))
    request.use_cases.iam.set_tags(who, with_tags(request.account.policies[who.name].tags, tags))
    return {}


def untag_policy(request: IamRequest) -> ResultValues:
    tag_keys = request.tag_keys()
    who = _authorized_own_policy(request, tag_condition_keys(tag_keys))
    request.use_cases.iam.set_tags(who, without_tags(request.account.policies[who.name].tags, tag_keys))
    return {}


def list_policy_tags(request: IamRequest) -> ResultValues:
    return tags_page(request, _authorized_policy(request).tags)


def _authorized_policy(request: IamRequest, keys: ConditionKeys | None = None) -> ManagedPolicy:
    """The policy of the ARN in the request. Raises AccessDenied, and only for authorized callers NoSuchEntity."""
    policy_arn = request.required("PolicyArn")
    policy = BUILT_IN_MANAGED_POLICIES.get(policy_arn) or find_managed_policy(request.account, policy_arn)
    request.require_allowed(policy_arn, policy, keys or {})
    if policy is None:
        raise CommandRefused("NoSuchEntity", f"Policy {policy_arn} was not found.")
    return policy


def _authorized_own_policy(request: IamRequest, keys: ConditionKeys | None = None) -> Who:
    """The same, for changes. Raises AccessDenied for a built-in policy, as on AWS."""
    policy = _authorized_policy(request, keys)
    if request.text("PolicyArn") in BUILT_IN_MANAGED_POLICIES:
        raise S3Error("AccessDenied", "Built-in policies cannot be changed.")
    return Who(request.account.name, "policy", policy.name)


MANAGED_POLICY_ACTIONS: Final[Mapping[str, IamAction]] = {
    "CreatePolicy": create_policy,
    "CreatePolicyVersion": create_policy_version,
    "DeletePolicy": delete_policy,
    "DeletePolicyVersion": delete_policy_version,
    "GetPolicy": get_policy,
    "GetPolicyVersion": get_policy_version,
    "ListEntitiesForPolicy": list_entities_for_policy,
    "ListPolicies": list_policies,
    "ListPolicyTags": list_policy_tags,
    "ListPolicyVersions": list_policy_versions,
    "SetDefaultPolicyVersion": set_default_policy_version,
    "TagPolicy": tag_policy,
    "UntagPolicy": untag_policy,
}


# Users, groups and roles: their inline and attached policies, boundaries and tags.


HolderType = type[User] | type[Group] | type[Role]
_HOLDERS: tuple[tuple[HolderType, EntityKind], ...] = ((User, USER), (Group, GROUP), (Role, ROLE))
_HolderAction = Callable[[IamRequest, HolderType, EntityKind], ResultValues]


def _put_inline(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    who, _ = request.authorized_entity(kind, what)
    request.use_cases.iam.put_inline(who, request.required("PolicyName"), request.required("PolicyDocument"))
    return {}


def _get_inline(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    _, entity = request.authorized_entity(kind, what)
    name = request.required("PolicyName")
    if name not in entity.inline:
        raise CommandRefused("NoSuchEntity", f"The {what.kind} policy with name {name} cannot be found.")
    text = encode_policy_text(entity.inline[name])
    return {what.parameter: entity.name, "PolicyName": name, "PolicyDocument": text}


def _list_inline(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    _, entity = request.authorized_entity(kind, what)
    page, paging = paginate(request, ((name, name) for name in entity.inline))
    return {"PolicyNames": page, **paging}


def _delete_inline(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    who, _ = request.authorized_entity(kind, what)
    request.use_cases.iam.delete_inline(who, request.required("PolicyName"))
    return {}


def _attach(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    policy_arn = request.required("PolicyArn")
    who, _ = request.authorized_entity(kind, what, {"iam:policyarn": (policy_arn,)})
    request.use_cases.iam.attach(who, policy_arn)
    return {}


def _detach(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    policy_arn = request.required("PolicyArn")
    who, _ = request.authorized_entity(kind, what, {"iam:policyarn": (policy_arn,)})
    request.use_cases.iam.detach(who, policy_arn)
    return {}


def _list_attached(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    _, entity = request.authorized_entity(kind, what)
    prefix = request.path_prefix()
    attached = (
        (policy_arn, policy_arn)
        for policy_arn in entity.attached
        if policy_arn.partition(":policy")[2].startswith(prefix)
    )
    page, paging = paginate(request, attached)
    return {"AttachedPolicies": [attached_policy_values(policy_arn) for policy_arn in page], **paging}


def attached_policy_values(policy_arn: str) -> ResultValues:
    return {"PolicyName": policy_arn.rpartition("/")[2], "PolicyArn": policy_arn}


def _put_boundary(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    policy_arn = request.required("PermissionsBoundary")
    who, _ = request.authorized_entity(kind, what, {"iam:permissionsboundary": (policy_arn,)})
    request.use_cases.iam.set_boundary(who, policy_arn)
    return {}


def _delete_boundary(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    who, entity = request.authorized_entity(kind, what)
    if not getattr(entity, "boundary", ""):
        raise CommandRefused("NoSuchEntity", f"{what.word} {entity.name} does not have a permission boundary.")
    request.use_cases.iam.set_boundary(who, "")
    return {}


def _tag(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    tags = request.tags()
    who, entity = request.authorized_entity(kind, what, tag_condition_keys(tags))
    request.use_cases.iam.set_tags(who, with_tags(getattr(entity, "tags", {}), tags))
    return {}


def _untag(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    tag_keys = request.tag_keys()
    who, entity = request.authorized_entity(kind, what, tag_condition_keys(tag_keys))
    request.use_cases.iam.set_tags(who, without_tags(getattr(entity, "tags", {}), tag_keys))
    return {}


def _list_tags(request: IamRequest, kind: HolderType, what: EntityKind) -> ResultValues:
    _, entity = request.authorized_entity(kind, what)
    return tags_page(request, getattr(entity, "tags", {}))


def tags_page(request: IamRequest, tags: Mapping[str, str]) -> ResultValues:
    page, paging = paginate(request, ((name, name) for name in tags))
    return {"Tags": [{"Key": name, "Value": tags[name]} for name in page], **paging}


def with_tags(tags: Mapping[str, str], added: Mapping[str, str]) -> dict[str, str]:
    """Merge `tags` with `added`. Keys that differ only in case are the same; the new spelling replaces the old."""
    names = {name.lower() for name in added}
    return {**{name: value for name, value in tags.items() if name.lower() not in names}, **added}


def without_tags(tags: Mapping[str, str], removed: tuple[str, ...]) -> dict[str, str]:
    """Return `tags` without the keys in `removed`, whatever their case."""
    names = {name.lower() for name in removed}
    return {name: value for name, value in tags.items() if name.lower() not in names}


def _for_users(action: _HolderAction) -> IamAction:
    return lambda request: action(request, User, USER)


def _for_groups(action: _HolderAction) -> IamAction:
    return lambda request: action(request, Group, GROUP)


def _for_roles(action: _HolderAction) -> IamAction:
    return lambda request: action(request, Role, ROLE)


ATTACHED_POLICY_ACTIONS: Final[Mapping[str, IamAction]] = {
    "AttachGroupPolicy": _for_groups(_attach),
    "AttachRolePolicy": _for_roles(_attach),
    "AttachUserPolicy": _for_users(_attach),
    "DeleteGroupPolicy": _for_groups(_delete_inline),
    "DeleteRolePermissionsBoundary": _for_roles(_delete_boundary),
    "DeleteRolePolicy": _for_roles(_delete_inline),
    "DeleteUserPermissionsBoundary": _for_users(_delete_boundary),
    "DeleteUserPolicy": _for_users(_delete_inline),
    "DetachGroupPolicy": _for_groups(_detach),
    "DetachRolePolicy": _for_roles(_detach),
    "DetachUserPolicy": _for_users(_detach),
    "GetGroupPolicy": _for_groups(_get_inline),
    "GetRolePolicy": _for_roles(_get_inline),
    "GetUserPolicy": _for_users(_get_inline),
    "ListAttachedGroupPolicies": _for_groups(_list_attached),
    "ListAttachedRolePolicies": _for_roles(_list_attached),
    "ListAttachedUserPolicies": _for_users(_list_attached),
    "ListGroupPolicies": _for_groups(_list_inline),
    "ListRolePolicies": _for_roles(_list_inline),
    "ListRoleTags": _for_roles(_list_tags),
    "ListUserPolicies": _for_users(_list_inline),
    "ListUserTags": _for_users(_list_tags),
    "PutGroupPolicy": _for_groups(_put_inline),
    "PutRolePermissionsBoundary": _for_roles(_put_boundary),
    "PutRolePolicy": _for_roles(_put_inline),
    "PutUserPermissionsBoundary": _for_users(_put_boundary),
    "PutUserPolicy": _for_users(_put_inline),
    "TagRole": _for_roles(_tag),
    "TagUser": _for_users(_tag),
    "UntagRole": _for_roles(_untag),
    "UntagUser": _for_users(_untag),
}
