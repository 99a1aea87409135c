"""The endpoint that finds users among many thousands, by name or group, with the keys of external users."""

from collections import defaultdict
from dataclasses import replace
from itertools import islice
from typing import Final

from app.api.admin.endpoints import AdminRequest, Endpoint, Shape
from app.api.admin.external import OwnKeyShape, own_key_shape
from app.api.admin.iam import ACCOUNT_PARAMETER, UserShape, entity_common, user_shape
from app.core.cluster import Account, User
from app.core.cluster.state import group_names
from app.core.limits import ADMIN_PAGE
from app.services.iam.iam import Iam

_QUERY: Final = {
    "q": "a part of the user name, or of the name or email address at the provider; or a whole access key",
    "name": "the exact user name",
    "group": "only members of this group, including external ones",
    "after": "`next` of a page",
    **ACCOUNT_PARAMETER,
}


class FoundUserShape(UserShape):
    """A user. `own_keys`: the keys that an external user has created, by the name of their service account."""

    own_keys: dict[str, OwnKeyShape]


class FoundUsersShape(Shape):
    """A page of users by name. The keys of external users are not listed as users."""

    users: list[FoundUserShape]
    next: str


def _matches(user: User, keys: list[User], text: str) -> bool:
    names = (user.name, user.external.name, *user.external.claims.get("email", ()))
    has_key = any(key.access_key == text for holder in (user, *keys) for key in holder.keys)
    return has_key or text.casefold() in "\n".join(names).casefold()


def search_users(account: Account, request: AdminRequest) -> FoundUsersShape:
    """One pass over the users; only those of the page are described."""
    text, name, group, after = (request.query.get(each, "") for each in ("q", "name", "group", "after"))
    external = {user.unique_id for user in account.users.values() if user.external.provider}
    keys: defaultdict[str, list[User]] = defaultdict(list)
    candidates = []
    for user in account.users.values():
        if user.service.parent in external and user.keys:
            keys[user.service.parent].append(user)
        elif user.name > after and name in ("", user.name):
            candidates.append(user)
    narrowed = replace(account, groups={group: account.groups[group]} if group in account.groups else {})
    matching = (
        user
        for user in sorted(candidates, key=lambda user: user.name)
        if _matches(user, keys[user.unique_id], text) and (not group or group in group_names(narrowed, user))
    )
    page = [
        FoundUserShape(
            **dict(user_shape(account, user)),
            own_keys={key.name: own_key_shape(key, request.call.now_ms) for key in keys[user.unique_id]},
        )
        for user in islice(matching, ADMIN_PAGE)
    ]
    return FoundUsersShape(users=page, next=page[-1].username if next(matching, None) else "")


def user_search_endpoints(iam: Iam) -> list[Endpoint]:
    """It needs the permission to list users."""

    def search(request: AdminRequest) -> FoundUsersShape:
        return search_users(iam.account(request.account), request)

    fields = {**entity_common(iam, "user"), "query": _QUERY, "response": FoundUsersShape, "operation": "SearchUsers"}
    return [Endpoint("GET", "/iam/user-search", "ListUsers", "Find users by name, key or group.", search, **fields)]
