"""Endpoints of identities: accounts, access keys, users, groups, roles, policies, OIDC providers, bearer tokens.

Endpoints that change what an identity may do are in permissions.py. Manual: docs/internals/identity.md
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

from pydantic import Field, create_model

from app.api.admin.endpoints import (
    NODE_QUERY,
    SYSTEM_FIELDS,
    AdminRequest,
    Endpoint,
    EntityOf,
    ExtraPermission,
    ExtraPermissionsOf,
    ResourceOf,
    Shape,
    ViewShape,
    build_endpoints,
)
from app.api.admin.sign_in_rules import SignInRulesShape
from app.core.cluster import (
    AccessKey,
    Account,
    Entity,
    Group,
    Holder,
    ManagedPolicy,
    OidcProvider,
    Role,
    User,
    Who,
    entity_arn,
)
from app.core.cluster.entity_transitions import arns_using_policy
from app.core.cluster.people import DEFAULT_RULES, claim_keys, member_rule
from app.core.cluster.state import group_names, parent_user, why_not_admitted
from app.core.errors import CommandRefused, S3Error
from app.core.limits import ADMIN_PAGE, ADMIN_PAGE_MAX, BEARER_SECONDS
from app.core.model import iso_time_or_empty
from app.core.policy.conditions import tag_condition_keys
from app.services.auth.authentication import BearerTokens, CredentialStore
from app.services.iam.iam import Accounts, CreatedKey, EntityFields, Iam, NewAccount

# Accounts and their own access keys.


class NewAccountShape(Shape):
    """A new account with one access key. Omitted keys and ids are generated."""

    name: str
    access_key: str = ""
    secret_key: str = ""
    account_id: str = ""
    canonical_id: str = ""
    display_name: str = ""
    email: str = ""


class KeyShape(Shape):
    """An access key, without its secret. `status`: Active or Inactive."""

    access_key: str
    status: str
    created: str


class CreatedKeyShape(KeyShape):
    """A new access key with its secret, which is never shown again."""

    secret_key: str


class NewKeyShape(Shape):
    """A new access key. Omitted fields are generated."""

    access_key: str = ""
    secret_key: str = ""


class KeyChangeShape(Shape):
    """A change to an access key. `active`: whether requests signed with the key are accepted."""

    active: bool


class KeysShape(Shape):
    """The access keys of an account or user."""

    access_keys: list[KeyShape]


class AccountShape(Shape):
    """An account. `canonical_id`: its owner id in S3. `root`: whether it is the operator's account."""

    name: str
    account_id: str
    canonical_id: str
    display_name: str
    email: str
    created: str
    root: bool
    disabled: bool
    access_keys: list[KeyShape]


class CreatedAccountShape(AccountShape):
    """A new account with its first access key, whose secret is never shown again."""

    access_key: str
    secret_key: str


class AccountsShape(Shape):
    """All accounts, sorted by name."""

    accounts: list[AccountShape]


class AccountChangeShape(Shape):
    """A change to an account.

    `disabled`: reject every access key and session of the account and of its users and roles.
    """

    disabled: bool


_ACCOUNTS = "/accounts"
_ACCOUNT = "/accounts/{name}"
_KEYS = _ACCOUNT + "/access-keys"
_KEY = _KEYS + "/{access_key}"


def account_endpoints(control: Accounts, iam: Iam) -> list[Endpoint]:
    def create(request: AdminRequest) -> CreatedAccountShape:
        account, key = control.create(NewAccount(**request.body.model_dump()))
        fields = _account_shape(account).model_dump()
        return CreatedAccountShape(**fields, access_key=key.access_key, secret_key=key.secret_key)

    def change(request: AdminRequest) -> AccountShape:
        iam.set_disabled(Holder(request.path_parameters["name"]), request.body.disabled)
        return _account_shape(iam.account(request.path_parameters["name"]))

    def listed(_: AdminRequest) -> AccountsShape:
        return AccountsShape(accounts=[_account_shape(account) for account in control.all()])

    def get(request: AdminRequest) -> AccountShape:
        return _account_shape(iam.account(request.path_parameters["name"]))

    def delete(request: AdminRequest) -> None:
        control.delete(request.path_parameters["name"])

    deletion = "Delete an account with its users, groups, roles and policies. Its buckets are kept."
    accounts = build_endpoints(
        SYSTEM_FIELDS,
        ("GET", _ACCOUNTS, "ListAccounts", "List accounts.", listed, None, AccountsShape),
        (
            "POST",
            _ACCOUNTS,
            "CreateAccount",
            "Create an account with one access key.",
            create,
            NewAccountShape,
            CreatedAccountShape,
        ),
        ("GET", _ACCOUNT, "GetAccount", "Get an account.", get, None, AccountShape),
        ("PATCH", _ACCOUNT, "UpdateAccount", "Disable or enable an account.", change, AccountChangeShape, AccountShape),
        ("DELETE", _ACCOUNT, "DeleteAccount", deletion, delete, None, None),
    )
    return accounts + _account_key_endpoints(control, iam)


class _KeyChanges:
    """Changes the access keys of an account's root or of a user. `holder`: whose keys a request may change."""

    def __init__(self, control: Accounts, holder: Callable[[AdminRequest], Holder]) -> None:
        self._control = control
        self._holder = holder

    def create(self, request: AdminRequest) -> CreatedKeyShape:
        return create_key(self._control, self._holder(request), request.body)

    def change(self, request: AdminRequest) -> None:
        access_key = request.path_parameters["access_key"]
        self._control.set_key_active(self._holder(request), access_key, request.body.active)

    def delete(self, request: AdminRequest) -> None:
        self._control.remove_key(self._holder(request), request.path_parameters["access_key"])


def _account_key_endpoints(control: Accounts, iam: Iam) -> list[Endpoint]:
    def holder(request: AdminRequest) -> Holder:
        """Only the operator's root may change its keys: a caller who could make one would get every permission."""
        if iam.account(request.path_parameters["name"]).root and not request.call.caller.root:
            raise S3Error(
                "AccessDenied", "Only the root user of the operator's account may change its own access keys."
            )
        return Holder(request.path_parameters["name"])

    def listed(request: AdminRequest) -> KeysShape:
        return KeysShape(access_keys=[key_shape(key) for key in control.keys(Holder(request.path_parameters["name"]))])

    keys = _KeyChanges(control, holder)
    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", _KEYS, "ListAccountKeys", "List the access keys of an account's root user.", listed, None, KeysShape),
        (
            "POST",
            _KEYS,
            "CreateAccountKey",
            "Create an access key for an account's root user.",
            keys.create,
            NewKeyShape,
            CreatedKeyShape,
        ),
        ("PATCH", _KEY, "UpdateAccountKey", "Activate or deactivate an access key.", keys.change, KeyChangeShape, None),
        ("DELETE", _KEY, "DeleteAccountKey", "Delete an access key.", keys.delete, None, None),
    )


class KeyUseShape(ViewShape):
    """Maps each access key to the time of its last use. Keys without a recorded use are omitted.
    `last_used_on`: in a cluster, the node that served that request."""

    last_used: dict[str, str]
    last_used_on: dict[str, str] = Field(default={})


def key_use_endpoint(last_used: Callable[[str], Mapping[str, str]]) -> Endpoint:
    """Build the endpoint that reports when access keys were last used. `last_used(account)`: by access key."""
    return Endpoint(
        "GET",
        "/iam/access-keys/last-used",
        "GetAccessKeyLastUsed",
        "Show when the access keys of an account and its users were last used.",
        lambda request: KeyUseShape(last_used=dict(last_used(request.account))),
        query={
            "account": "name of another account; for the operator's account only",
            "partial": "true: respond although nodes are unreachable, so that used keys may be missing",
            **NODE_QUERY,
        },
        response=KeyUseShape,
    )


def create_key(control: Accounts, holder: Holder, body: NewKeyShape) -> CreatedKeyShape:
    created: CreatedKey = control.add_key(holder, body.access_key, body.secret_key)
    key = next(one for one in control.keys(holder) if one.access_key == created.access_key)
    return CreatedKeyShape(**key_shape(key).model_dump(), secret_key=created.secret_key)


def key_shape(key: AccessKey) -> KeyShape:
    return KeyShape(access_key=key.access_key, status=key.status, created=iso_time_or_empty(key.created_ms))


def _account_shape(account: Account) -> AccountShape:
    return AccountShape(
        name=account.name,
        account_id=account.account_id,
        canonical_id=account.canonical_id,
        display_name=account.shown_name,
        email=account.email,
        created=iso_time_or_empty(account.created_ms),
        root=account.root,
        disabled=account.disabled,
        access_keys=[key_shape(key) for key in account.keys],
    )


# Users, groups, roles, managed policies and OIDC providers: what all their endpoints share.


COLLECTION_OF: Final[Mapping[str, str]] = {
    "user": "users",
    "group": "groups",
    "role": "roles",
    "policy": "policies",
    "oidc-provider": "oidc-providers",
}
"""Kind of entity -> its collection in paths and lists."""
NAME_OF: Final[Mapping[str, str]] = {"user": "username"}
"""Kind of entity -> the field with its name, if it is not "name"."""
PAGE_PARAMETERS: Final[Mapping[str, str]] = {
    "limit": f"entries per page, 1..{ADMIN_PAGE_MAX}, default {ADMIN_PAGE}",
    "after": "list entries after this name: `next` from the previous page",
    "path_prefix": "only entries whose path starts with this prefix",
    "account": "name of another account; for the operator's account only",
}
ACCOUNT_PARAMETER: Final[Mapping[str, str]] = {"account": PAGE_PARAMETERS["account"]}
Document = dict[str, Any] | str
"""A policy document, as a JSON object or as its text."""


class ExternalShape(Shape):
    """The person behind an external user, as the provider last described them.

    `claims`: by condition key. `groups`: all groups of the user, mapped ones included. `changed`: when the claims last
    changed. `problem`: why the user has no access, apart from being disabled; "" with access.
    """

    provider: str
    subject: str
    name: str
    claims: dict[str, list[str]]
    groups: list[str]
    changed: str
    problem: str


class ServiceAccountShape(Shape):
    """The permissions of a service account. `of_account`: it belongs to the account itself, and is an administrator;
    otherwise it acts as its parent. `restricted`: a policy of its own narrows those permissions."""

    of_account: bool
    restricted: bool


class UserShape(Shape):
    """A user. `inline_policies`: names. `attached_policies`, `boundary`: ARNs of managed policies. `parent`, `expires`:
    of a user's service account, such as a key of an external user."""

    username: str
    arn: str
    user_id: str
    path: str
    created: str
    disabled: bool
    tags: dict[str, str]
    groups: list[str]
    boundary: str
    inline_policies: list[str]
    attached_policies: list[str]
    access_keys: list[KeyShape]
    parent: str
    expires: str
    external: ExternalShape | None
    service_account: ServiceAccountShape | None


class GroupShape(Shape):
    """A group and its members. `external`: rules, KEY=VALUE, that make external users members. `disabled`: its
    members are denied everything."""

    name: str
    arn: str
    group_id: str
    path: str
    created: str
    disabled: bool
    members: list[str]
    external: list[str]
    inline_policies: list[str]
    attached_policies: list[str]


class RoleShape(Shape):
    """A role. `trust`: the policy that says who may assume it."""

    name: str
    arn: str
    role_id: str
    path: str
    created: str
    description: str
    tags: dict[str, str]
    boundary: str
    session_seconds_max: int
    trust: dict[str, Any]
    inline_policies: list[str]
    attached_policies: list[str]


class PolicyShape(Shape):
    """A managed policy. `attached_to`: ARNs of users, groups and roles."""

    name: str
    arn: str
    policy_id: str
    path: str
    created: str
    description: str
    tags: dict[str, str]
    default_version: str
    versions: list[str]
    attached_to: list[str]


class OidcProviderShape(Shape):
    """An OIDC provider. `client_ids`: audiences whose tokens are accepted. The other fields are those of
    SignInRulesShape."""

    name: str
    arn: str
    created: str
    client_ids: list[str]
    thumbprints: list[str]
    tags: dict[str, str]
    subject_claim: str
    optional_claims: list[str]
    userinfo: bool
    login_client_id: str
    has_login_client_secret: bool
    login_scopes: str


class NewUserShape(Shape):
    """A new user. `boundary`: the ARN of a managed policy, "" for none. `provider`, `subject`: of an external user
    who has not signed in yet."""

    username: str = Field(min_length=1)
    provider: str = ""
    subject: str = ""
    path: str = "/"
    tags: dict[str, str] = Field(default_factory=dict)
    boundary: str = ""


class NewGroupShape(Shape):
    """A new group. `external`: rules, KEY=VALUE, that make external users members."""

    name: str = Field(min_length=1)
    external: list[str] = Field(default_factory=list)
    path: str = "/"


class NewRoleShape(Shape):
    """A new role. `trust`: the policy that says who may assume it."""

    name: str = Field(min_length=1)
    trust: Document
    path: str = "/"
    tags: dict[str, str] = Field(default_factory=dict)
    boundary: str = ""
    description: str = ""
    session_seconds_max: int = 3600


class NewPolicyShape(Shape):
    """A new managed policy. `document` becomes version v1."""

    name: str = Field(min_length=1)
    document: Document
    path: str = "/"
    tags: dict[str, str] = Field(default_factory=dict)
    description: str = ""


class NewOidcProviderShape(SignInRulesShape):
    """A new OIDC provider. `name`: the issuer's URL without https://."""

    name: str = Field(min_length=1)
    client_ids: list[str] = Field(default_factory=list)
    thumbprints: list[str] = Field(default_factory=list)
    tags: dict[str, str] = Field(default_factory=dict)


def entity_of_path(request: AdminRequest, kind: str) -> Who:
    """The entity that the path names."""
    return Who(request.account, kind, request.path_parameters["name"])


def entity_resource(iam: Iam, kind: str) -> ResourceOf:
    """The ARN of the entity in the path or, for a new one, in the body; of all entities for a list."""

    def arn_of(account_id: str, path_parameters: Mapping[str, str], body: Any) -> str:
        if "name" in path_parameters:
            return iam.arn_of(account_id, kind, path_parameters["name"])
        if body is None:
            return f"arn:aws:iam::{account_id}:{kind}/*"
        path = getattr(body, "path", "/")
        return f"arn:aws:iam::{account_id}:{kind}{path}{getattr(body, NAME_OF.get(kind, 'name'))}"

    return arn_of


def entity_lookup(iam: Iam, kind: str) -> EntityOf:
    """The entity that the path names, None if it does not exist."""

    def lookup(account_id: str, path_parameters: Mapping[str, str]) -> Entity | None:
        try:
            return iam.find(Who(iam.account_of_id(account_id).name, kind, path_parameters["name"]))
        except (CommandRefused, KeyError):
            return None

    return lookup


def entity_common(iam: Iam, kind: str) -> dict[str, Any]:
    """The fields that all endpoints of a kind of entity share, for `build_endpoints`."""
    return {"query": ACCOUNT_PARAMETER, "resource": entity_resource(iam, kind), "entity": entity_lookup(iam, kind)}


def document_text(document: Document) -> str:
    """The text that is stored for a policy document."""
    return document if isinstance(document, str) else json.dumps(document, separators=(",", ":"))


def page_of_entities(request: AdminRequest, entities: Mapping[str, Entity]) -> tuple[list[Entity], str]:
    """A page of entities, sorted by name, and `after` for the next page, "" on the last. Raises InvalidRequest."""
    limit = request.query.get("limit", str(ADMIN_PAGE))
    if not (limit.isascii() and limit.isdigit() and len(limit) < 6 and 1 <= int(limit) <= ADMIN_PAGE_MAX):
        raise S3Error("InvalidRequest", f"limit must be 1..{ADMIN_PAGE_MAX}.")
    after, prefix = request.query.get("after", ""), request.query.get("path_prefix", "")
    found = [entity for name, entity in sorted(entities.items()) if name > after and entity.path.startswith(prefix)]
    page = found[: int(limit)]
    return page, page[-1].name if len(found) > len(page) else ""


def user_shape(account: Account, user: User) -> UserShape:
    parent = parent_user(account, user)
    return UserShape(
        username=user.name,
        arn=entity_arn(account.account_id, user),
        user_id=user.unique_id,
        path=user.path,
        created=iso_time_or_empty(user.created_ms),
        disabled=user.disabled,
        tags=dict(user.tags),
        groups=list(user.groups),
        boundary=user.boundary,
        inline_policies=sorted(user.inline),
        attached_policies=list(user.attached),
        access_keys=[key_shape(key) for key in user.keys],
        parent=parent.name if parent else "",
        expires=iso_time_or_empty(user.service.expires_ms),
        external=_external_shape(account, user) if user.external.provider else None,
        service_account=_service_account_shape(account, user) if user.service.parent else None,
    )


def _service_account_shape(account: Account, user: User) -> ServiceAccountShape:
    terms = user.service
    return ServiceAccountShape(of_account=terms.parent == account.account_id, restricted=bool(terms.policy))


def _external_shape(account: Account, user: User) -> ExternalShape:
    identity = user.external
    return ExternalShape(
        **identity.person._asdict(),
        claims={key: list(values) for key, values in claim_keys(identity.provider, identity.claims).items()},
        groups=list(group_names(account, user)),
        changed=iso_time_or_empty(identity.stated_ms),
        problem=why_not_admitted(account, identity) if identity.claims else "the person has not signed in yet",
    )


def _group_shape(account: Account, group: Group) -> GroupShape:
    return GroupShape(
        name=group.name,
        arn=entity_arn(account.account_id, group),
        group_id=group.unique_id,
        path=group.path,
        created=iso_time_or_empty(group.created_ms),
        disabled=group.disabled,
        members=sorted(user.name for user in account.users.values() if group.name in user.groups),
        external=list(group.external),
        inline_policies=sorted(group.inline),
        attached_policies=list(group.attached),
    )


def _role_shape(account: Account, role: Role, trust: str) -> RoleShape:
    return RoleShape(
        name=role.name,
        arn=entity_arn(account.account_id, role),
        role_id=role.unique_id,
        path=role.path,
        created=iso_time_or_empty(role.created_ms),
        description=role.description,
        tags=dict(role.tags),
        boundary=role.boundary,
        session_seconds_max=role.session_seconds_max,
        trust=json.loads(trust),
        inline_policies=sorted(role.inline),
        attached_policies=list(role.attached),
    )


def _policy_shape(account: Account, policy: ManagedPolicy) -> PolicyShape:
    arn = entity_arn(account.account_id, policy)
    return PolicyShape(
        name=policy.name,
        arn=arn,
        policy_id=policy.unique_id,
        path=policy.path,
        created=iso_time_or_empty(policy.created_ms),
        description=policy.description,
        tags=dict(policy.tags),
        default_version=policy.default,
        versions=[version.version_id for version in policy.versions],
        attached_to=arns_using_policy(account, arn),
    )


def _oidc_provider_shape(account: Account, provider: OidcProvider) -> OidcProviderShape:
    return OidcProviderShape(
        name=provider.name,
        arn=entity_arn(account.account_id, provider),
        created=iso_time_or_empty(provider.created_ms),
        client_ids=list(provider.client_ids),
        thumbprints=list(provider.thumbprints),
        tags=dict(provider.tags),
        subject_claim=provider.sign_in.subject_claim,
        optional_claims=list(provider.sign_in.optional_claims),
        userinfo=provider.sign_in.userinfo,
        login_client_id=provider.sign_in.login_client_id,
        has_login_client_secret=bool(provider.sign_in.login_client_secret),
        login_scopes=provider.sign_in.login_scopes,
    )


_SHAPE_FUNCTIONS: Final[Mapping[type, Callable[[Account, Any], Shape]]] = {
    User: user_shape,
    Group: _group_shape,
    ManagedPolicy: _policy_shape,
    OidcProvider: _oidc_provider_shape,
}


def entity_shape(iam: Iam, account: Account, entity: Entity) -> Shape:
    if isinstance(entity, Role):
        return _role_shape(account, entity, iam.readable_trust_policy(entity))
    return _SHAPE_FUNCTIONS[type(entity)](account, entity)


# Users, groups, roles, managed policies and OIDC providers: list, create, get, change, delete.


class UserChangeShape(Shape):
    """Changes to a user. Omitted fields are unchanged."""

    disabled: bool | None = None
    new_username: str | None = None
    new_path: str | None = None


class GroupChangeShape(Shape):
    """Changes to a group. Omitted fields are unchanged. `external` replaces all external members."""

    external: list[str] | None = None
    add_external: list[str] = Field(default_factory=list)
    remove_external: list[str] = Field(default_factory=list)
    disabled: bool | None = None
    new_name: str | None = None
    new_path: str | None = None


class RoleChangeShape(Shape):
    """A change to a role. `description`: the role's new description."""

    description: str


class OidcChangeShape(SignInRulesShape):
    """Audiences and thumbprints replace all existing ones. Without `client_ids`, the audiences are kept, and so are the
    thumbprints unless they are given."""

    client_ids: list[str] | None = None
    thumbprints: list[str] = Field(default_factory=list)


_SHAPES: Final[Mapping[str, tuple[type[Shape], type[Shape]]]] = {
    "user": (NewUserShape, UserShape),
    "group": (NewGroupShape, GroupShape),
    "role": (NewRoleShape, RoleShape),
    "policy": (NewPolicyShape, PolicyShape),
    "oidc-provider": (NewOidcProviderShape, OidcProviderShape),
}
_WORDS: Final[Mapping[str, tuple[str, str]]] = {
    "user": ("User", "Users"),
    "group": ("Group", "Groups"),
    "role": ("Role", "Roles"),
    "policy": ("Policy", "Policies"),
    "oidc-provider": ("OidcProvider", "OidcProviders"),
}
"""Kind of entity -> its name in actions, singular and plural."""
ENTITY_NAMES: Final[Mapping[str, tuple[str, str]]] = {
    "user": ("a user", "users"),
    "group": ("a group", "groups"),
    "role": ("a role", "roles"),
    "policy": ("a managed policy", "managed policies"),
    "oidc-provider": ("an OIDC provider", "OIDC providers"),
}
"""Kind of entity -> its name in summaries, singular and plural."""


def identity_endpoints(iam: Iam, control: Accounts) -> list[Endpoint]:
    """Endpoints that list, create, get, change and delete entities, and those of users' access keys."""
    endpoints = [endpoint for kind in COLLECTION_OF for endpoint in _entity_endpoints(iam, kind)]
    return endpoints + _change_endpoints(iam) + _user_key_endpoints(control, iam)


def entity_path(kind: str) -> str:
    """Such as "/iam/users/{name}". Names of OIDC providers contain slashes."""
    return f"/iam/{COLLECTION_OF[kind]}/" + ("{name*}" if kind == "oidc-provider" else "{name}")


def _entity_endpoints(iam: Iam, kind: str) -> list[Endpoint]:
    (word, plural), (new_shape, shape) = _WORDS[kind], _SHAPES[kind]
    field = COLLECTION_OF[kind].replace("-", "_")
    page_shape = create_model(f"{plural}Shape", __base__=Shape, **{field: (list[shape], ...), "next": (str, ...)})  # type: ignore[call-overload, valid-type]

    def listed(request: AdminRequest) -> Shape:
        account = iam.account(request.account)
        entities, next_after = page_of_entities(request, getattr(account, field))
        shapes = [entity_shape(iam, account, entity) for entity in entities]
        page: Shape = page_shape(**{field: shapes, "next": next_after})
        return page

    def create(request: AdminRequest) -> Shape:
        fields = request.body.model_dump(exclude=set(SignInRulesShape.model_fields))
        if isinstance(request.body, NewOidcProviderShape):
            fields["sign_in"] = request.body.applied_to(DEFAULT_RULES)
            fields["client_ids"] = request.body.with_login_client(request.body.client_ids)
        name = fields.pop(NAME_OF.get(kind, "name"))
        for policy_field in ("trust", "document"):
            if policy_field in fields:
                fields["document"] = document_text(fields.pop(policy_field))
        fields |= {each: tuple(fields[each]) for each in ("client_ids", "thumbprints", "external") if each in fields}
        entity = iam.create(Who(request.account, kind, name), EntityFields(**fields))
        return entity_shape(iam, iam.account(request.account), entity)

    def get(request: AdminRequest) -> Shape:
        return entity_shape(iam, iam.account(request.account), iam.find(entity_of_path(request, kind)))

    def delete(request: AdminRequest) -> None:
        iam.delete(entity_of_path(request, kind))

    collection, path = f"/iam/{COLLECTION_OF[kind]}", entity_path(kind)
    common = entity_common(iam, kind)
    for_new = {"keys": _creation_condition_keys, "extra_permissions": _creation_permissions(iam, kind)}
    name, names = ENTITY_NAMES[kind]
    deletion = f"Delete {name}. It must be unused: without keys, policies, members or attachments."
    return [
        *build_endpoints(
            {**common, "query": PAGE_PARAMETERS},
            ("GET", collection, f"List{plural}", f"List {names} by name.", listed, None, page_shape),
        ),
        *build_endpoints(
            {**common, **for_new}, ("POST", collection, f"Create{word}", f"Create {name}.", create, new_shape, shape)
        ),
        *build_endpoints(
            common,
            ("GET", path, f"Get{word}", f"Get {name}.", get, None, shape),
            ("DELETE", path, f"Delete{word}", deletion, delete, None, None),
        ),
    ]


def _creation_condition_keys(_: Mapping[str, str], body: Any) -> Mapping[str, tuple[str, ...]]:
    """The condition keys of a new entity's tags and boundary."""
    boundary: str = getattr(body, "boundary", "")
    boundary_key = {"iam:permissionsboundary": (boundary,)} if boundary else {}
    return {**tag_condition_keys(getattr(body, "tags", {})), **boundary_key}


def _creation_permissions(iam: Iam, kind: str) -> ExtraPermissionsOf:
    """Creating an entity with tags or members also needs the permission to add them, as on AWS."""
    action, resource = f"Tag{_WORDS[kind][0]}", entity_resource(iam, kind)

    def permissions(account_id: str, path_parameters: Mapping[str, str], body: Any) -> list[ExtraPermission]:
        if getattr(body, "external", ()):
            return [ExtraPermission(resource(account_id, path_parameters, body), "AddUserToGroup")]
        if not getattr(body, "tags", {}):
            return []
        keys = _creation_condition_keys(path_parameters, body)
        return [ExtraPermission(resource(account_id, path_parameters, body), action, keys)]

    return permissions


def _change_permissions(iam: Iam, kind: str) -> ExtraPermissionsOf:
    """Renaming or moving an entity needs the permission for the new ARN as well as for the old, as on AWS."""

    def permissions(account_id: str, path_parameters: Mapping[str, str], body: Any) -> list[ExtraPermission]:
        entity = entity_lookup(iam, kind)(account_id, path_parameters)
        if not isinstance(entity, User | Group):
            return []
        name = body.new_username if isinstance(body, UserChangeShape) else body.new_name
        path = entity.path if body.new_path is None else body.new_path
        moved = replace(entity, name=entity.name if name is None else name, path=path)
        needed = [] if moved == entity else [ExtraPermission(entity_arn(account_id, moved))]
        if isinstance(entity, Group):
            changes = zip(("AddUserToGroup", "RemoveUserFromGroup"), _member_changes(entity, body), strict=True)
            needed += [ExtraPermission(entity_arn(account_id, entity), action) for action, rules in changes if rules]
        return needed

    return permissions


def _member_changes(group: Group, body: GroupChangeShape) -> tuple[list[str], list[str]]:
    """The external members to add and to remove."""
    wanted = group.external if body.external is None else body.external
    old, new = set(map(member_rule, group.external)), set(map(member_rule, wanted))
    return (
        [*body.add_external, *(rule for rule in wanted if member_rule(rule) not in old)],
        [*body.remove_external, *(rule for rule in group.external if member_rule(rule) not in new)],
    )


def _change_group(iam: Iam, request: AdminRequest) -> Shape:
    body, target = request.body, entity_of_path(request, "group")
    group = iam.find(target)
    assert isinstance(group, Group)
    if any(changes := _member_changes(group, body)):
        iam.change_external_members(target, *changes)
    if body.disabled is not None:
        iam.set_group_disabled(target, body.disabled)
    return _rename_entity(iam, request, "group", body.new_name, body.new_path)


def _change_endpoints(iam: Iam) -> list[Endpoint]:
    def change_user(request: AdminRequest) -> Shape:
        body, target = request.body, entity_of_path(request, "user")
        if body.disabled is not None:
            iam.set_disabled(Holder(request.account, target.name), body.disabled)
        return _rename_entity(iam, request, "user", body.new_username, body.new_path)

    def change_role(request: AdminRequest) -> Shape:
        iam.set_description(entity_of_path(request, "role"), request.body.description)
        return entity_shape(iam, iam.account(request.account), iam.find(entity_of_path(request, "role")))

    def change_oidc(request: AdminRequest) -> Shape:
        target = entity_of_path(request, "oidc-provider")
        provider = iam.find(target)
        assert isinstance(provider, OidcProvider)
        body: OidcChangeShape = request.body
        client_ids = body.with_login_client(provider.client_ids if body.client_ids is None else body.client_ids)
        thumbprints = body.thumbprints or (provider.thumbprints if body.client_ids is None else ())
        iam.change_provider(target, client_ids, tuple(thumbprints), body.applied_to(provider.sign_in))
        return entity_shape(iam, iam.account(request.account), iam.find(target))

    changes: tuple[tuple[str, str, str, Callable[[AdminRequest], Shape], type[Shape]], ...] = (
        (
            "user",
            "UpdateUser",
            "Rename, move, disable or enable a user. A move changes its path.",
            change_user,
            UserChangeShape,
        ),
        ("group", "UpdateGroup", "Rename, disable or map a group.", partial(_change_group, iam), GroupChangeShape),
        ("role", "UpdateRole", "Change the description of a role.", change_role, RoleChangeShape),
        (
            "oidc-provider",
            "UpdateOidcProvider",
            "Change the audiences, thumbprints or sign-in rules of an OIDC provider.",
            change_oidc,
            OidcChangeShape,
        ),
    )
    return [
        endpoint
        for kind, action, summary, handler, body in changes
        for endpoint in build_endpoints(
            {
                **entity_common(iam, kind),
                **({"extra_permissions": _change_permissions(iam, kind)} if kind in ("user", "group") else {}),
            },
            ("PATCH", entity_path(kind), action, summary, handler, body, _SHAPES[kind][1]),
        )
    ]


def _rename_entity(iam: Iam, request: AdminRequest, kind: str, name: str | None, path: str | None) -> Shape:
    """Change the entity's name and path, None for no change, and return its shape."""
    target = entity_of_path(request, kind)
    entity = iam.find(target)
    if name is not None or path is not None:
        iam.rename(target, entity.name if name is None else name, entity.path if path is None else path)
        target = target._replace(name=entity.name if name is None else name)
    return entity_shape(iam, iam.account(request.account), iam.find(target))


def _user_key_endpoints(control: Accounts, iam: Iam) -> list[Endpoint]:
    keys_path = entity_path("user") + "/access-keys"
    key_path = keys_path + "/{access_key}"

    def holder(request: AdminRequest) -> Holder:
        return Holder(request.account, request.path_parameters["name"])

    def listed(request: AdminRequest) -> KeysShape:
        return KeysShape(access_keys=[key_shape(key) for key in control.keys(holder(request))])

    keys = _KeyChanges(control, holder)
    return build_endpoints(
        entity_common(iam, "user"),
        ("GET", keys_path, "ListAccessKeys", "List the access keys of a user.", listed, None, KeysShape),
        (
            "POST",
            keys_path,
            "CreateAccessKey",
            "Create an access key for a user.",
            keys.create,
            NewKeyShape,
            CreatedKeyShape,
        ),
        (
            "PATCH",
            key_path,
            "UpdateAccessKey",
            "Activate or deactivate an access key of a user.",
            keys.change,
            KeyChangeShape,
            None,
        ),
        ("DELETE", key_path, "DeleteAccessKey", "Delete an access key of a user.", keys.delete, None, None),
    )


# Bearer tokens.


class NewTokenShape(Shape):
    """A request for a bearer token. `seconds`: lifetime of the token, 900..43200."""

    seconds: int = BEARER_SECONDS


class TokenShape(Shape):
    """A token for the header `Authorization: Bearer`. It is never shown again."""

    token: str
    expires: str


def token_endpoints(bearers: BearerTokens, callers: CredentialStore) -> list[Endpoint]:
    """Managers serve it."""

    def create(request: AdminRequest) -> TokenShape:
        # A token that could create the next would never expire.
        if not request.call.facts.signature_version:
            raise S3Error("AccessDenied", "Sign this request: a bearer token cannot create another.")
        caller = request.call.caller
        credential = None if caller.session is not None else callers.lookup(caller.access_key_id)
        secret = "" if credential is None or credential.secret is None else credential.secret
        token = bearers.mint(caller, secret, request.body.seconds)
        return TokenShape(token=token.token, expires=iso_time_or_empty(token.expires_ms))

    summary = "Create a bearer token with the permissions of the signing access key. Deleting the key revokes it."
    return [
        Endpoint("POST", "/tokens", "CreateToken", summary, create, body=NewTokenShape, response=TokenShape, status=201)
    ]
