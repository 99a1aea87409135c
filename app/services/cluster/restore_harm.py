"""The harm of replacing a control state by an older one. Manual: docs/reference/recovery.md#previews"""

from collections.abc import Iterator

from app.core.cluster.people import member_rule
from app.core.cluster.state import (
    AccessKey,
    Account,
    ClusterState,
    find_user,
    is_user_enabled,
    principal_of_role,
    principal_of_user,
)
from app.core.harm import DELETED, UNRESTRICTED, Harm
from app.core.policy.document import Principal


def working_keys(state: ClusterState) -> dict[str, AccessKey]:
    """The access keys that are accepted, each under the name "KEY of HOLDER"."""
    found: dict[str, AccessKey] = {}
    for account in (one for one in state.accounts.values() if not one.disabled):
        users = (one for one in account.users.values() if is_user_enabled(state, account, one))
        for name, keys in ((account.name, account.keys), *((f"{account.name}/{one.name}", one.keys) for one in users)):
            found |= {f"{key.access_key} of {name}": key for key in keys if key.active}
    return found


def revived_keys(newer: ClusterState, restored: ClusterState) -> dict[str, AccessKey]:
    """The keys that work only in `restored`, or with a secret that has been replaced."""
    valid = {(key.access_key, key.created_ms) for key in working_keys(newer).values()}
    return {name: key for name, key in working_keys(restored).items() if (key.access_key, key.created_ms) not in valid}


def identity_harm(newer: ClusterState, restored: ClusterState) -> Iterator[Harm]:
    """The loss of newer identities is the purpose of a rollback, and needs no consent."""
    for name in revived_keys(newer, restored):
        yield Harm(UNRESTRICTED, "deleted, replaced or disabled access keys that work again", examples=(name,))
    for name in revived_keys(restored, newer):
        yield Harm(DELETED, "newer access keys that no longer work", examples=(name,), allowed=True)
    for account in restored.accounts.values():
        for name in _less_restricted(newer.accounts.get(account.name), account):
            text = "users, roles and identity providers that return, or whose policies may allow more"
            yield Harm(UNRESTRICTED, text, examples=(f"{account.name}/{name}",))
        for name in _readmitted(newer.accounts.get(account.name, account), account):
            text = "disabled external users and removed group mappings that have access again"
            yield Harm(UNRESTRICTED, text, examples=(f"{account.name}/{name}",))
    for key_id, key in restored.kms_keys.items():
        if key.enabled and not newer.kms_keys.get(key_id, key).enabled:
            yield Harm(UNRESTRICTED, "disabled or deleted KMS keys that decrypt again", examples=(key_id,))


def _less_restricted(newer: Account | None, restored: Account) -> Iterator[str]:
    if newer == restored:
        return
    newer = newer or Account("", "", "", "", 0)
    for name, user in restored.users.items():
        now = newer.users.get(name)
        if now is None or _may_allow_more(principal_of_user(newer, now), principal_of_user(restored, user)):
            yield name
    for name, role in restored.roles.items():
        present = newer.roles.get(name)
        if (
            present is None
            or present.trust != role.trust
            or _may_allow_more(principal_of_role(newer, present), principal_of_role(restored, role))
        ):
            yield name
    for name, provider in restored.oidc_providers.items():
        kept = newer.oidc_providers.get(name)
        if (
            kept is None
            or set(provider.client_ids) - set(kept.client_ids)
            or set(provider.sign_in.optional_claims) - set(kept.sign_in.optional_claims)
            or provider.sign_in.subject_claim != kept.sign_in.subject_claim
        ):
            yield name


def _readmitted(newer: Account, restored: Account) -> Iterator[str]:
    """A person needs no stored key, and not even a user, to sign in."""
    for name, user in newer.users.items():
        if user.external.provider:
            then = find_user(restored, user.external.person.key)
            is_barred = then is not None and then.disabled
            is_unsuspended = user.external.removed and then is not None and not then.external.removed
            if not is_barred and (user.disabled or is_unsuspended):
                yield name
    for name, group in restored.groups.items():
        kept = newer.groups[name].external if name in newer.groups else ()
        if set(map(member_rule, group.external)) - set(map(member_rule, kept)):
            yield name


def _may_allow_more(newer: Principal, restored: Principal) -> bool:
    """Policies are compared by their texts, so a rewritten policy counts as a wider one."""
    now, then = ({policy.text for policy in each.identity} for each in (newer, restored))
    bounds = [(each.boundary, each.session, each.tags, each.keys) for each in (newer, restored)]
    return bool(then - now) or any('"Deny"' in text for text in now - then) or bounds[0] != bounds[1]
