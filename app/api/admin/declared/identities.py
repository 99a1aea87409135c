"""The sections [[oidc_provider]], [[policy]], [[group]], [[user]] and [[role]]. Keys are named as in a seed file."""

import hmac
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from app.api.admin.declared.principals import with_account, without_account
from app.api.admin.declared.sections import Section, Setting, single
from app.api.admin.declared.session import ApplySession, Change
from app.api.admin.declared.values import (
    InvalidDeclaration,
    Table,
    policy_document,
    string_table,
    strings,
    suggestion,
    table,
    typed,
)
from app.core.cluster import User, entity_arn
from app.core.errors import CommandRefused
from app.core.limits import POLICY_VERSIONS_MAX

Unseal = Callable[[str, bytes], str]
"""(access key, stored secret) -> the secret."""
_BUILT_IN: Final = "arn:aws:iam::aws:policy/"
_PLURALS: Final = {"Policy": "policies", "Group": "groups", "User": "users", "Role": "roles"}
_NO_TRUST: Final = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Deny", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}],
}
"""Of a new role, until every user and role exists that its trust policy may name."""


def _names(word: str, session: ApplySession) -> list[str]:
    plural = _PLURALS[word]
    session.require(f"List{plural.capitalize()}")
    return sorted(
        name for name, each in getattr(session.account, plural).items() if word != "User" or _is_declared(each)
    )


def _is_declared(user: User) -> bool:
    """A sign-in creates an external user again, but not what an administrator has set."""
    is_changed = any((user.disabled, user.boundary, user.tags, user.groups, user.attached, user.inline))
    return is_changed if user.external.claims else not user.service.parent


def _is_service_account(word: str, session: ApplySession, name: str) -> bool:
    return word == "User" and bool(session.account.users[name].service.parent)


def _ensure(word: str, session: ApplySession, name: str, entry: Table) -> bool:
    try:
        session.admin(f"Get{word}", name=name)
    except CommandRefused as error:
        if error.code != "NoSuchEntity":
            raise
    else:
        if _is_service_account(word, session, name):
            raise InvalidDeclaration("is a service account, which has its parent's permissions; use `mc admin` for it")
        if word == "User" and "external" not in entry and (person := _read_person(session, name)):
            # A person may have taken the name of a local user that the file declares.
            line = f'external = {{ provider = "{person["provider"]}", subject = "{person["subject"]}" }}'
            raise InvalidDeclaration(f"is an external user; if you mean this person, add {line}")
        return False
    body = {"username" if word == "User" else "name": name, "path": entry.get("path") or "/"}
    if word == "User" and entry.get("external"):
        body |= table(entry["external"], provider=str, subject=str)
    if word == "Policy":
        if "document" not in entry:
            raise InvalidDeclaration("a new policy needs document or file")
        body |= {"document": _stored(session, entry["document"]), "description": entry.get("description", "")}
    if word == "Role":
        if "trust" not in entry:
            raise InvalidDeclaration("a new role needs trust or trust_file, the policy that says who may assume it")
        body["trust"] = _NO_TRUST
    if word in ("User", "Role") and entry.get("boundary"):  # a caller may be allowed to create them only with one
        body["boundary"] = _policy_arn(session, typed(entry["boundary"], str))
    session.admin(f"Create{word}", body)
    return True


def _field(word: str, field: str) -> Callable[[ApplySession, str], Any]:
    return lambda session, name: session.admin(f"Get{word}", name=name)[field]


def _path(word: str) -> Setting:
    def read(session: ApplySession, name: str) -> str:
        path: str = _field(word, "path")(session, name)
        return "" if path == "/" else path

    def write(session: ApplySession, name: str, present: str, path: Any) -> None:
        if (typed(path, str) or "/") == (present or "/"):
            return
        if word in ("Policy", "Role"):
            _refuse_change(session, name, present, path)
        session.admin(f"Update{word}", {"new_path": path or "/"}, name=name)

    return single("path", read, write)


def _refuse_change(session: ApplySession, name: str, present: Any, declared: Any) -> None:
    raise InvalidDeclaration(f"cannot be changed after creation; it is {present!r}")


def _tags(word: str) -> Setting:
    def write(session: ApplySession, name: str, _: Any, tags: Any) -> None:
        session.admin(f"Tag{word}", {"tags": string_table(tags)}, name=name)

    return single("tags", _field(word, "tags"), write)


# --- managed policies


def _portable(session: ApplySession, document: Any) -> Any:
    return without_account(document, session.account.account_id)


def _stored(session: ApplySession, declared: Any) -> Any:
    return with_account(policy_document(declared), session.account.account_id)


def _read_document(session: ApplySession, name: str) -> Any:
    versions = session.admin("ListPolicyVersions", name=name)["versions"]
    return _portable(session, next(version["document"] for version in versions if version["default"]))


def _write_document(session: ApplySession, name: str, present: Any, declared: Any) -> None:
    document = _stored(session, declared)
    if _portable(session, document) == present:
        return
    versions = session.admin("ListPolicyVersions", name=name)["versions"]
    if len(versions) >= POLICY_VERSIONS_MAX:
        oldest = next(version["version"] for version in versions if not version["default"])
        session.admin("DeletePolicyVersion", name=name, version=oldest)
    session.admin("CreatePolicyVersion", {"document": document, "default": True}, name=name)


def _policy_arn(session: ApplySession, reference: str) -> str:
    """A name is that of a policy of the account. Built-in policies are given by ARN."""
    if reference.startswith("arn:"):
        return reference
    account = session.account
    if reference in account.policies:
        return entity_arn(account.account_id, account.policies[reference])
    hint = suggestion(reference, account.policies) or f"; declare it, or name a built-in policy as {_BUILT_IN}NAME"
    raise InvalidDeclaration(f"there is no policy {reference[:128]!r}{hint}")


def _policy_reference(session: ApplySession, arn: str) -> str:
    """The account's own policies are exported by name, because their ARNs differ between servers."""
    return arn.rpartition("/")[2] if arn.startswith(f"arn:aws:iam::{session.account.account_id}:") else arn


# --- the policies of users, groups and roles


def _attached(word: str) -> Setting:
    def read(session: ApplySession, name: str) -> list[str]:
        return sorted(_policy_reference(session, arn) for arn in _field(word, "attached_policies")(session, name))

    def write(session: ApplySession, name: str, present: list[str], declared: Any) -> None:
        old, new = ({_policy_arn(session, each) for each in names} for names in (present, strings(declared)))
        for verb, arns in (("Detach", old - new), ("Attach", new - old)):
            for arn in sorted(arns):
                session.admin(f"{verb}{word}Policy", name=name, policy_arn=arn)

    return single("attached", read, write)


def _inline(word: str) -> Setting:
    def read(session: ApplySession, name: str) -> Table:
        policies = session.admin(f"List{word}Policies", name=name)["inline_policies"]
        return {policy["name"]: _portable(session, policy["document"]) for policy in policies}

    def write(session: ApplySession, name: str, present: Table, declared: Any) -> None:
        documents = {policy: _stored(session, value) for policy, value in typed(declared, dict).items()}
        for policy in sorted(present.keys() - documents.keys()):
            session.admin(f"Delete{word}Policy", name=name, policy=policy)
        for policy, document in documents.items():
            if _portable(session, document) != present.get(policy):
                session.admin(f"Put{word}Policy", {"document": document}, name=name, policy=policy)

    return single("inline", read, write)


def _boundary(word: str) -> Setting:
    def read(session: ApplySession, name: str) -> str:
        return _policy_reference(session, _field(word, "boundary")(session, name))

    def write(session: ApplySession, name: str, present: str, declared: Any) -> None:
        if typed(declared, str, bool) is True:
            raise InvalidDeclaration("must be the name of a policy, or false")
        if declared and _policy_reference(session, declared) != present:
            session.admin(f"Put{word}PermissionsBoundary", {"arn": _policy_arn(session, declared)}, name=name)
        elif present and not declared:
            session.admin(f"Delete{word}PermissionsBoundary", name=name)

    return single("boundary", read, write)


# --- roles


def _write_description(session: ApplySession, name: str, _: str, declared: Any) -> None:
    session.admin("UpdateRole", {"description": typed(declared, str)}, name=name)


def _read_trust(session: ApplySession, name: str) -> Table:
    role = session.admin("GetRole", name=name)
    trust = False if role["trust"] == _NO_TRUST else _portable(session, role["trust"])
    return {"trust": trust, "session_seconds_max": role["session_seconds_max"]}


def _write_trust(session: ApplySession, name: str, present: Table, declared: Table) -> None:
    wanted = {**present, **declared}
    account_id = session.account.account_id
    trust = False if wanted["trust"] is False else without_account(policy_document(wanted["trust"]), account_id)
    seconds = typed(wanted["session_seconds_max"], int)
    if (trust, seconds) != (present["trust"], present["session_seconds_max"]):
        body = {"document": with_account(trust or _NO_TRUST, account_id), "session_seconds_max": seconds}
        session.admin("UpdateAssumeRolePolicy", body, name=name)


# --- users


def _write_groups(session: ApplySession, name: str, present: list[str], declared: Any) -> None:
    old, new = set(present), set(strings(declared))
    for group in sorted(new - session.account.groups.keys()):
        hint = suggestion(group, session.account.groups) or "; declare it with [[group]]"
        raise InvalidDeclaration(f"there is no group {group[:128]!r}{hint}")
    for operation, groups in (("RemoveUserFromGroup", old - new), ("AddUserToGroup", new - old)):
        for group in sorted(groups):
            session.admin(operation, name=group, username=name)


def _write_disabled(session: ApplySession, name: str, _: bool, declared: Any) -> None:
    session.admin("UpdateUser", {"disabled": typed(declared, bool)}, name=name)


def _read_keys(session: ApplySession, name: str) -> list[Table]:
    keys = sorted(session.admin("ListAccessKeys", name=name)["access_keys"], key=lambda key: str(key["access_key"]))
    return [
        {"access_key": key["access_key"], **({} if key["status"] == "Active" else {"active": False})} for key in keys
    ]


def _write_keys(unseal: Unseal, session: ApplySession, name: str, present: list[Table], declared: Any) -> Change | None:
    keys = [table(key, access_key=str, secret_key=str, active=bool) for key in typed(declared, list)]
    wanted = {key.get("access_key", ""): key for key in keys}
    if "" in wanted or len(wanted) < len(keys):
        raise InvalidDeclaration("every key needs an access_key of its own")
    active = {key["access_key"]: key.get("active", True) for key in present}
    replaced = [each for each in wanted if each in active and _has_other_secret(unseal, session, name, wanted[each])]
    for access_key in [*sorted(active.keys() - wanted.keys()), *replaced]:
        session.admin("DeleteAccessKey", name=name, access_key=access_key)
        del active[access_key]
    for access_key, key in wanted.items():
        if access_key not in active:
            if not key.get("secret_key"):
                raise InvalidDeclaration(f"the new key {access_key[:128]} needs secret_key_file or secret_key_env")
            session.admin("CreateAccessKey", {"access_key": access_key, "secret_key": key["secret_key"]}, name=name)
        if key.get("active", True) != active.get(access_key, True):
            session.admin("UpdateAccessKey", {"active": key.get("active", True)}, name=name, access_key=access_key)
    return Change(f"user {name}", f"secret of {', '.join(replaced)}", "old", "new") if replaced else None


def _has_other_secret(unseal: Unseal, session: ApplySession, name: str, key: Table) -> bool:
    if "secret_key" not in key:
        return False
    session.require("CreateAccessKey", name=name)  # or a dry run would let any reader test guesses of a secret
    stored = next(each for each in session.account.users[name].keys if each.access_key == key["access_key"])
    secret = unseal(stored.access_key, stored.sealed_secret)
    return not hmac.compare_digest(secret.encode(), key["secret_key"].encode("utf-8", "replace"))


# --- external identities


def _read_person(session: ApplySession, name: str) -> Table:
    external = _field("User", "external")(session, name)
    return {key: external[key] for key in ("provider", "subject")} if external else {}


def _write_members(session: ApplySession, name: str, _: list[str], declared: Any) -> None:
    session.admin("UpdateGroup", {"external": strings(declared)}, name=name)


_PROVIDER_LISTS: Final = ("client_ids", "thumbprints", "optional_claims")
_PROVIDER_KEYS: Final = (*_PROVIDER_LISTS, "subject_claim", "userinfo", "login_client_id", "login_scopes")


def _provider_names(session: ApplySession) -> list[str]:
    if session.account.oidc_providers:
        session.require("ListOidcProviders")
    return sorted(session.account.oidc_providers)


def _ensure_provider(session: ApplySession, name: str, _: Table) -> bool:
    is_new = name not in session.account.oidc_providers
    if is_new:
        session.admin("CreateOidcProvider", {"name": name})
    return is_new


def _read_provider(session: ApplySession, name: str) -> Table:
    provider = session.admin("GetOidcProvider", name=name)
    return {key: sorted(provider[key]) if key in _PROVIDER_LISTS else provider[key] for key in _PROVIDER_KEYS}


def _write_provider(session: ApplySession, name: str, present: Table, declared: Table) -> None:
    wanted = {
        key: sorted(strings(value)) if key in _PROVIDER_LISTS else typed(value, type(present[key]))
        for key, value in {**present, **declared}.items()
    }
    if declared.get("login_client_id"):
        wanted["client_ids"] = sorted({*wanted["client_ids"], wanted["login_client_id"]})
    if wanted != present:
        changed = {key: value for key, value in wanted.items() if value != present[key] or key in _PROVIDER_LISTS}
        session.admin("UpdateOidcProvider", changed, name=name)


def identity_sections(unseal: Unseal) -> list[Section]:
    """In the order in which they can refer to each other. Keys and trust policies come last, so that they never give
    access to permissions that the declaration takes away."""
    settings = {
        "Policy": [
            _path("Policy"),
            single("description", _field("Policy", "description"), _refuse_change),
            _tags("Policy"),
            single("document", _read_document, _write_document),
        ],
        "Group": [
            _path("Group"),
            _attached("Group"),
            _inline("Group"),
            single("external", _field("Group", "external"), _write_members, late=True),
        ],
        "User": [
            single("external", _read_person, _refuse_change),
            _path("User"),
            single("disabled", _field("User", "disabled"), _write_disabled),
            _boundary("User"),
            _tags("User"),
            single("groups", lambda session, name: sorted(_field("User", "groups")(session, name)), _write_groups),
            _attached("User"),
            _inline("User"),
            single("keys", _read_keys, partial(_write_keys, unseal)),
        ],
        "Role": [
            _path("Role"),
            single("description", _field("Role", "description"), _write_description),
            _boundary("Role"),
            _tags("Role"),
            _attached("Role"),
            _inline("Role"),
            Setting(("trust", "session_seconds_max"), _read_trust, _write_trust, late=True, explicit=True),
        ],
    }
    return [
        Section(
            "oidc_provider",
            _provider_names,
            _ensure_provider,
            [Setting(_PROVIDER_KEYS, _read_provider, _write_provider)],
        ),
        *(
            Section(word.lower(), partial(_names, word), partial(_ensure, word), each)
            for word, each in settings.items()
        ),
    ]
