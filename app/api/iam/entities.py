"""IAM's actions on users, access keys, groups, roles, OIDC providers and the account as a whole.

Actions without a UserName are about the caller itself. The access keys of an account's root can be changed by it alone.
Names and errors are those of https://docs.aws.amazon.com/IAM/latest/APIReference/API_Operations.html
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from app.api.iam.policies import attached_policy_values, tags_page, with_tags, without_tags
from app.api.iam.request import (
    BUILT_IN_MANAGED_POLICIES,
    GROUP,
    ROLE,
    USER,
    ConditionKeys,
    EntryMap,
    IamAction,
    IamRequest,
    ResultValues,
    access_key_values,
    count_policy_uses,
    encode_policy_text,
    group_values,
    paginate,
    policy_values,
    policy_version_values,
    role_values,
    root_values,
    tag_values,
    user_values,
)
from app.core import limits
from app.core.cluster import AccessKey, Account, Group, Holder, ManagedPolicy, OidcProvider, Role, User, Who, entity_arn
from app.core.cluster.state import ACTIVE, INACTIVE
from app.core.errors import CommandRefused
from app.core.limits import ROLE_SESSION_SECONDS
from app.core.model import iso_time
from app.core.policy.conditions import tag_condition_keys
from app.services.iam.iam import EntityFields, Iam


def create_user(request: IamRequest) -> ResultValues:
    name, boundary = request.required("UserName"), request.text("PermissionsBoundary")
    tags = request.require_creation_allowed(USER, name, boundary)
    fields = EntityFields(path=request.text("Path", "/"), tags=tags, boundary=boundary)
    user = request.use_cases.iam.create(Who(request.account.name, "user", name), fields)
    assert isinstance(user, User)
    return {"User": user_values(request.account, user)}


def get_user(request: IamRequest) -> ResultValues:
    if request.text("UserName"):
        return {"User": user_values(request.account, request.authorized_entity(User, USER)[1])}
    caller = _caller_as_key_holder(request)
    request.require_allowed(caller.resource, caller.user)
    return {"User": root_values(request.account) if caller.user is None else user_values(request.account, caller.user)}


def list_users(request: IamRequest) -> ResultValues:
    prefix = request.path_prefix()
    request.require_allowed(request.arn(f"user{prefix}"))
    page, paging = paginate(
        request, ((user.name, user) for user in request.account.users.values() if user.path.startswith(prefix))
    )
    return {"Users": [user_values(request.account, user, tagged=False) for user in page], **paging}


def update_user(request: IamRequest) -> ResultValues:
    """Needs the permission for the old ARN and for the new one."""
    who, user = request.authorized_entity(User, USER)
    name, path = request.text("NewUserName") or user.name, request.text("NewPath") or user.path
    if (name, path) != (user.name, user.path):
        request.require_allowed(entity_arn(request.account.account_id, replace(user, name=name, path=path)), user)
        request.use_cases.iam.rename(who, name, path)
    return {}


def delete_user(request: IamRequest) -> ResultValues:
    request.use_cases.iam.delete(request.authorized_entity(User, USER)[0])
    return {}


class _KeyHolder(NamedTuple):
    """Whose access keys an action is about. `user`: None for the account's root. `resource`: the holder's ARN."""

    holder: Holder
    resource: str
    user: User | None
    keys: tuple[AccessKey, ...]


def create_access_key(request: IamRequest) -> ResultValues:
    target = _authorized_key_holder(request)
    created = request.use_cases.control.add_key(target.holder)
    named = {"UserName": target.holder.user} if target.user is not None else {}
    key = next(
        (key for key in request.use_cases.control.keys(target.holder) if key.access_key == created.access_key), None
    )
    created_ms = request.call.now_ms if key is None else key.created_ms
    return {
        "AccessKey": {
            **named,
            "AccessKeyId": created.access_key,
            "Status": ACTIVE,
            "SecretAccessKey": created.secret_key,
            "CreateDate": iso_time(created_ms),
        }
    }


def list_access_keys(request: IamRequest) -> ResultValues:
    target = _authorized_key_holder(request)
    page, paging = paginate(request, ((key.access_key, key) for key in target.keys))
    return {"AccessKeyMetadata": [access_key_values(target.holder.user, key) for key in page], **paging}


def update_access_key(request: IamRequest) -> ResultValues:
    status = request.required("Status")
    if status not in (ACTIVE, INACTIVE):
        raise CommandRefused("ValidationError", f"Status must be {ACTIVE} or {INACTIVE}.")
    target, access_key = _authorized_key_holder(request), request.required("AccessKeyId")
    request.use_cases.control.set_key_active(target.holder, access_key, status == ACTIVE)
    return {}


def delete_access_key(request: IamRequest) -> ResultValues:
    target, access_key = _authorized_key_holder(request), request.required("AccessKeyId")
    request.use_cases.control.remove_key(target.holder, access_key)
    return {}


def get_access_key_last_used(request: IamRequest) -> ResultValues:
    """The key's user, and when any node last accepted a request signed with it."""
    access_key = request.required("AccessKeyId")
    holder = request.use_cases.iam.holder_of(access_key)
    account = request.account
    if holder is None or holder.account != account.name:
        request.require_allowed(request.arn("user/*"))
        raise CommandRefused("NoSuchEntity", f"The Access Key with id {access_key} cannot be found.")
    user = account.users.get(holder.user)
    request.require_allowed(request.arn("root") if user is None else entity_arn(account.account_id, user), user)
    named = {"UserName": user.name} if user is not None else {}
    last_ms = request.use_cases.last_used(access_key)
    moment = {"LastUsedDate": iso_time(last_ms)} if last_ms else {}
    return {**named, "AccessKeyLastUsed": {**moment, "ServiceName": "N/A", "Region": "N/A"}}


def _authorized_key_holder(request: IamRequest) -> _KeyHolder:
    """The user that the request names, or the caller. Raises AccessDenied, NoSuchEntity."""
    if request.text("UserName"):
        who, user = request.authorized_entity(User, USER)
        return _KeyHolder(Holder(who.account, user.name), entity_arn(request.account.account_id, user), user, user.keys)
    caller = _caller_as_key_holder(request)
    request.require_allowed(caller.resource, caller.user)
    return caller


def _caller_as_key_holder(request: IamRequest) -> _KeyHolder:
    """The caller: its account's root, or a user. Raises ValidationError for a role."""
    identity, account = request.call.caller.identity, request.account
    if identity.kind == "root":
        return _KeyHolder(Holder(account.name), request.arn("root"), None, account.keys)
    user = account.users.get(identity.name) if identity.kind == "user" else None
    if user is None:
        raise CommandRefused("ValidationError", "Must specify userName when calling with non-User credentials")
    return _KeyHolder(Holder(account.name, user.name), entity_arn(account.account_id, user), user, user.keys)


USER_ACTIONS: Final[Mapping[str, IamAction]] = {
    "CreateAccessKey": create_access_key,
    "CreateUser": create_user,
    "DeleteAccessKey": delete_access_key,
    "DeleteUser": delete_user,
    "GetAccessKeyLastUsed": get_access_key_last_used,
    "GetUser": get_user,
    "ListAccessKeys": list_access_keys,
    "ListUsers": list_users,
    "UpdateAccessKey": update_access_key,
    "UpdateUser": update_user,
}


# Groups.


def create_group(request: IamRequest) -> ResultValues:
    name = request.required("GroupName")
    request.require_allowed(request.arn(f"group{request.text('Path', '/')}{name}"))
    group = request.use_cases.iam.create(
        Who(request.account.name, "group", name), EntityFields(path=request.text("Path", "/"))
    )
    assert isinstance(group, Group)
    return {"Group": group_values(request.account, group)}


def get_group(request: IamRequest) -> ResultValues:
    _, group = request.authorized_entity(Group, GROUP)
    members = ((user.name, user) for user in request.account.users.values() if group.name in user.groups)
    page, paging = paginate(request, members)
    users = [user_values(request.account, user, tagged=False) for user in page]
    return {"Group": group_values(request.account, group), "Users": users, **paging}


def list_groups(request: IamRequest) -> ResultValues:
    prefix = request.path_prefix()
    request.require_allowed(request.arn(f"group{prefix}"))
    page, paging = paginate(
        request, ((group.name, group) for group in request.account.groups.values() if group.path.startswith(prefix))
    )
    return {"Groups": [group_values(request.account, group) for group in page], **paging}


def list_groups_for_user(request: IamRequest) -> ResultValues:
    _, user = request.authorized_entity(User, USER)
    groups = request.account.groups
    page, paging = paginate(request, ((name, groups[name]) for name in user.groups if name in groups))
    return {"Groups": [group_values(request.account, group) for group in page], **paging}


def update_group(request: IamRequest) -> ResultValues:
    """Needs the permission for the old ARN and for the new one."""
    who, group = request.authorized_entity(Group, GROUP)
    name, path = request.text("NewGroupName") or group.name, request.text("NewPath") or group.path
    if (name, path) != (group.name, group.path):
        request.require_allowed(entity_arn(request.account.account_id, replace(group, name=name, path=path)))
        request.use_cases.iam.rename(who, name, path)
    return {}


def delete_group(request: IamRequest) -> ResultValues:
    request.use_cases.iam.delete(request.authorized_entity(Group, GROUP)[0])
    return {}


def add_user_to_group(request: IamRequest) -> ResultValues:
    return _set_member(request, member=True)


def remove_user_from_group(request: IamRequest) -> ResultValues:
    return _set_member(request, member=False)


def _set_member(request: IamRequest, *, member: bool) -> ResultValues:
    """The permission is for the group's ARN, not the user's."""
    who, group = request.authorized_entity(Group, GROUP)
    name = request.required("UserName")
    user = request.find_entity("user", name)
    if not isinstance(user, User):
        raise CommandRefused("NoSuchEntity", f"The user with name {name} cannot be found.")
    request.use_cases.iam.set_member(who.account, group.name, user.name, member)
    return {}


GROUP_ACTIONS: Final[Mapping[str, IamAction]] = {
    "AddUserToGroup": add_user_to_group,
    "CreateGroup": create_group,
    "DeleteGroup": delete_group,
    "GetGroup": get_group,
    "ListGroups": list_groups,
    "ListGroupsForUser": list_groups_for_user,
    "RemoveUserFromGroup": remove_user_from_group,
    "UpdateGroup": update_group,
}


# Roles.


def create_role(request: IamRequest) -> ResultValues:
    name, boundary = request.required("RoleName"), request.text("PermissionsBoundary")
    tags = request.require_creation_allowed(ROLE, name, boundary)
    fields = EntityFields(
        path=request.text("Path", "/"),
        tags=tags,
        boundary=boundary,
        document=request.required("AssumeRolePolicyDocument"),
        session_seconds_max=request.number("MaxSessionDuration", ROLE_SESSION_SECONDS),
        description=request.text("Description"),
    )
    role = request.use_cases.iam.create(Who(request.account.name, "role", name), fields)
    assert isinstance(role, Role)
    return {"Role": role_values(request.account, role, request.use_cases.iam.readable_trust_policy(role))}


def get_role(request: IamRequest) -> ResultValues:
    _, role = request.authorized_entity(Role, ROLE)
    return {"Role": role_values(request.account, role, request.use_cases.iam.readable_trust_policy(role))}


def list_roles(request: IamRequest) -> ResultValues:
    prefix = request.path_prefix()
    request.require_allowed(request.arn(f"role{prefix}"))
    page, paging = paginate(
        request, ((role.name, role) for role in request.account.roles.values() if role.path.startswith(prefix))
    )
    account, trust_of = request.account, request.use_cases.iam.readable_trust_policy
    return {"Roles": [role_values(account, role, trust_of(role), tagged=False) for role in page], **paging}


def update_role(request: IamRequest) -> ResultValues:
    who, role = request.authorized_entity(Role, ROLE)
    seconds = request.number("MaxSessionDuration", role.session_seconds_max)
    if seconds != role.session_seconds_max:
        request.use_cases.iam.set_session_seconds(who, seconds)
    if "Description" in request.form:
        request.use_cases.iam.set_description(who, request.text("Description"))
    return {}


def update_role_description(request: IamRequest) -> ResultValues:
    who, _ = request.authorized_entity(Role, ROLE)
    request.use_cases.iam.set_description(who, request.text("Description"))
    role = request.use_cases.iam.find(who)
    assert isinstance(role, Role)
    return {"Role": role_values(request.account, role, request.use_cases.iam.readable_trust_policy(role))}


def update_assume_role_policy(request: IamRequest) -> ResultValues:
    who, role = request.authorized_entity(Role, ROLE)
    request.use_cases.iam.set_trust(who, request.required("PolicyDocument"), role.session_seconds_max)
    return {}


def delete_role(request: IamRequest) -> ResultValues:
    request.use_cases.iam.delete(request.authorized_entity(Role, ROLE)[0])
    return {}


def list_instance_profiles_for_role(request: IamRequest) -> ResultValues:
    """Always empty. Tools ask for them before they delete a role."""
    request.authorized_entity(Role, ROLE)
    return {"InstanceProfiles": [], "IsTruncated": False}


ROLE_ACTIONS: Final[Mapping[str, IamAction]] = {
    "CreateRole": create_role,
    "DeleteRole": delete_role,
    "GetRole": get_role,
    "ListInstanceProfilesForRole": list_instance_profiles_for_role,
    "ListRoles": list_roles,
    "UpdateAssumeRolePolicy": update_assume_role_policy,
    "UpdateRole": update_role,
    "UpdateRoleDescription": update_role_description,
}


# OIDC providers.


_KIND: Final = "oidc-provider"
_ARN: Final = "OpenIDConnectProviderArn"


def create_oidc_provider(request: IamRequest) -> ResultValues:
    url = request.required("Url")
    scheme, _, name = url.partition("://")
    if scheme not in ("https", "http") or not name:
        raise CommandRefused("ValidationError", "Invalid Open ID Connect Provider URL")
    tags = request.tags()
    resource, keys = request.arn(f"{_KIND}/{name}"), tag_condition_keys(tags)
    request.require_allowed(resource, keys=keys)
    if tags:
        request.require_allowed(resource, keys=keys, action="TagOpenIDConnectProvider")
    fields = EntityFields(
        tags=tags, client_ids=request.members("ClientIDList"), thumbprints=request.members("ThumbprintList")
    )
    request.use_cases.iam.create(Who(request.account.name, _KIND, name), fields)
    return {_ARN: resource, **({"Tags": tag_values(tags)} if tags else {})}


def get_oidc_provider(request: IamRequest) -> ResultValues:
    _, provider = _authorized_provider(request)
    return {
        "Url": provider.name,
        "ClientIDList": list(provider.client_ids),
        "ThumbprintList": list(provider.thumbprints),
        "CreateDate": iso_time(provider.created_ms),
        **({"Tags": tag_values(provider.tags)} if provider.tags else {}),
    }


def list_oidc_providers(request: IamRequest) -> ResultValues:
    """All of them, at most OIDC_PROVIDERS_MAX. AWS has no paging here either."""
    request.require_allowed(request.arn(f"{_KIND}/*"))
    names = sorted(request.account.oidc_providers)
    return {"OpenIDConnectProviderList": [{"Arn": request.arn(f"{_KIND}/{name}")} for name in names]}


def delete_oidc_provider(request: IamRequest) -> ResultValues:
    request.use_cases.iam.delete(_authorized_provider(request)[0])
    return {}


def add_client_id(request: IamRequest) -> ResultValues:
    who, provider = _authorized_provider(request)
    client_ids = tuple(dict.fromkeys((*provider.client_ids, request.required("ClientID"))))
    request.use_cases.iam.set_oidc_trust(who, client_ids, provider.thumbprints)
    return {}


def remove_client_id(request: IamRequest) -> ResultValues:
    who, provider = _authorized_provider(request)
    removed = request.required("ClientID")
    request.use_cases.iam.set_oidc_trust(
        who, tuple(client_id for client_id in provider.client_ids if client_id != removed), provider.thumbprints
    )
    return {}


def update_thumbprint(request: IamRequest) -> ResultValues:
    who, provider = _authorized_provider(request)
    request.use_cases.iam.set_oidc_trust(who, provider.client_ids, request.members("ThumbprintList"))
    return {}


def tag_oidc_provider(request: IamRequest) -> ResultValues:
    tags = request.tags()
    who, provider = _authorized_provider(request, tag_condition_keys(tags))
    request.use_cases.iam.set_tags(who, with_tags(provider.tags, tags))
    return {}


def untag_oidc_provider(request: IamRequest) -> ResultValues:
    tag_keys = request.tag_keys()
    who, provider = _authorized_provider(request, tag_condition_keys(tag_keys))
    request.use_cases.iam.set_tags(who, without_tags(provider.tags, tag_keys))
    return {}


def list_oidc_provider_tags(request: IamRequest) -> ResultValues:
    return tags_page(request, _authorized_provider(request)[1].tags)


def _authorized_provider(request: IamRequest, keys: ConditionKeys | None = None) -> tuple[Who, OidcProvider]:
    """The provider of the ARN in the request. Raises AccessDenied, and only for authorized callers NoSuchEntity."""
    resource = request.required(_ARN)
    account, prefix = request.account, request.arn(f"{_KIND}/")
    provider = account.oidc_providers.get(resource.removeprefix(prefix)) if resource.startswith(prefix) else None
    request.require_allowed(resource, provider, keys or {})
    if provider is None:
        raise CommandRefused("NoSuchEntity", f"OpenIDConnect Provider not found for arn {resource}")
    return Who(account.name, _KIND, provider.name), provider


PROVIDER_ACTIONS: Final[Mapping[str, IamAction]] = {
    "AddClientIDToOpenIDConnectProvider": add_client_id,
    "CreateOpenIDConnectProvider": create_oidc_provider,
    "DeleteOpenIDConnectProvider": delete_oidc_provider,
    "GetOpenIDConnectProvider": get_oidc_provider,
    "ListOpenIDConnectProviderTags": list_oidc_provider_tags,
    "ListOpenIDConnectProviders": list_oidc_providers,
    "RemoveClientIDFromOpenIDConnectProvider": remove_client_id,
    "TagOpenIDConnectProvider": tag_oidc_provider,
    "UntagOpenIDConnectProvider": untag_oidc_provider,
    "UpdateOpenIDConnectProviderThumbprint": update_thumbprint,
}


# The account as a whole.


_QUOTAS: Final[Mapping[str, int]] = {
    "AccessKeysPerUserQuota": limits.ACCESS_KEYS_MAX,
    "AssumeRolePolicySizeQuota": limits.TRUST_POLICY_CHARS_MAX,
    "AttachedPoliciesPerGroupQuota": limits.ATTACHED_POLICIES_MAX,
    "AttachedPoliciesPerRoleQuota": limits.ATTACHED_POLICIES_MAX,
    "AttachedPoliciesPerUserQuota": limits.ATTACHED_POLICIES_MAX,
    "GroupPolicySizeQuota": limits.GROUP_INLINE_CHARS_MAX,
    "GroupsPerUserQuota": limits.GROUPS_OF_USER_MAX,
    "GroupsQuota": limits.GROUPS_MAX,
    "PoliciesQuota": limits.POLICIES_MAX,
    "PolicySizeQuota": limits.MANAGED_POLICY_CHARS_MAX,
    "RolePolicySizeQuota": limits.ROLE_INLINE_CHARS_MAX,
    "RolesQuota": limits.ROLES_MAX,
    "UserPolicySizeQuota": limits.USER_INLINE_CHARS_MAX,
    "UsersQuota": limits.USERS_MAX,
    "VersionsPerPolicyQuota": limits.POLICY_VERSIONS_MAX,
}


def get_account_summary(request: IamRequest) -> ResultValues:
    """Counts and quotas."""
    request.require_allowed("*")
    account = request.account
    counts = {
        "AccountAccessKeysPresent": int(bool(account.keys)),
        "AccountMFAEnabled": 0,
        "AccountSigningCertificatesPresent": 0,
        "Groups": len(account.groups),
        "InstanceProfiles": 0,
        "MFADevices": 0,
        "MFADevicesInUse": 0,
        "Policies": len(account.policies),
        "PolicyVersionsInUse": sum(len(policy.versions) for policy in account.policies.values()),
        "Providers": len(account.oidc_providers),
        "Roles": len(account.roles),
        "ServerCertificates": 0,
        "Users": len(account.users),
    }
    return {"SummaryMap": EntryMap(sorted({**counts, **_QUOTAS}.items()))}


def list_account_aliases(request: IamRequest) -> ResultValues:
    """Always empty: accounts have no aliases here."""
    request.require_allowed("*")
    return {"AccountAliases": [], "IsTruncated": False}


def get_account_authorization_details(request: IamRequest) -> ResultValues:
    """Users, groups, roles and policies with all their permissions, in one paged list."""
    request.require_allowed("*")
    kinds = request.members("Filter")
    if not set(kinds) <= _DETAILS.keys():
        raise CommandRefused("ValidationError", f"Filter accepts {', '.join(_DETAILS)}.")
    account = request.account
    page, paging = paginate(request, _all_entities(account, kinds or tuple(_DETAILS)))
    lists: dict[str, list[ResultValues]] = {
        "UserDetailList": [],
        "GroupDetailList": [],
        "RoleDetailList": [],
        "Policies": [],
    }
    details = _EntityDetails(account, request.use_cases.iam)
    for kind, entity in page:
        element, values_of = _DETAILS[kind]
        lists[element].append(values_of(details, entity))
    return {**lists, **paging}


def _all_entities(account: Account, kinds: tuple[str, ...]) -> Iterator[tuple[str, tuple[str, object]]]:
    entities: Mapping[str, Mapping[str, object]] = {
        "User": account.users,
        "Group": account.groups,
        "Role": account.roles,
        "LocalManagedPolicy": account.policies,
        "AWSManagedPolicy": {entity.name: entity for entity in BUILT_IN_MANAGED_POLICIES.values()},
    }
    for kind in dict.fromkeys(kinds):
        for name, entity in entities[kind].items():
            yield f"{kind}/{name}", (kind, entity)


class _EntityDetails:
    """Describes entities with their permissions."""

    def __init__(self, account: Account, iam: Iam) -> None:
        self._account = account
        self._iam = iam
        self._uses = count_policy_uses(account)

    def user(self, user: User) -> ResultValues:
        return {
            **user_values(self._account, user),
            **_entity_policies("User", user),
            "GroupList": list(user.groups),
        }

    def group(self, group: Group) -> ResultValues:
        return {**group_values(self._account, group), **_entity_policies("Group", group)}

    def role(self, role: Role) -> ResultValues:
        return {
            **role_values(self._account, role, self._iam.readable_trust_policy(role)),
            **_entity_policies("Role", role),
            "InstanceProfileList": [],
        }

    def policy(self, policy: ManagedPolicy) -> ResultValues:
        versions = [policy_version_values(policy, version) for version in policy.versions]
        return {**policy_values(self._account, policy, self._uses), "PolicyVersionList": versions}


def _entity_policies(word: str, entity: User | Group | Role) -> ResultValues:
    inline: list[ResultValues] = [
        {"PolicyName": name, "PolicyDocument": encode_policy_text(text)} for name, text in sorted(entity.inline.items())
    ]
    return {
        f"{word}PolicyList": inline,
        "AttachedManagedPolicies": [attached_policy_values(policy_arn) for policy_arn in entity.attached],
    }


_DETAILS: Final[Mapping[str, tuple[str, Callable[..., ResultValues]]]] = {
    "User": ("UserDetailList", _EntityDetails.user),
    "Group": ("GroupDetailList", _EntityDetails.group),
    "Role": ("RoleDetailList", _EntityDetails.role),
    "LocalManagedPolicy": ("Policies", _EntityDetails.policy),
    "AWSManagedPolicy": ("Policies", _EntityDetails.policy),
}

ACCOUNT_ACTIONS: Final[Mapping[str, IamAction]] = {
    "GetAccountAuthorizationDetails": get_account_authorization_details,
    "GetAccountSummary": get_account_summary,
    "ListAccountAliases": list_account_aliases,
}
