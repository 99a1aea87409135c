"""The Users section: account selection, tabs, and the lists of users, groups and roles."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode

from flask import request
from werkzeug.wrappers import Response

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.edits import posted_text
from app.api.console.texts import say

KINDS: Final[Mapping[str, str]] = {"users": "User", "groups": "Group", "roles": "Role"}
"""Collections that hold policies, and their word in the names of actions."""
SUGGESTED_MAX: Final = 200  # names offered while a field is filled in
_LISTED: Final = {
    "users": ("ListUsers", "users"),
    "groups": ("ListGroups", "groups"),
    "roles": ("ListRoles", "roles"),
    "policies": ("ListPolicies", "policies"),
    "oidc-providers": ("ListOidcProviders", "oidc_providers"),
}
"""Collection -> the action that lists it, and its field in the response."""
_TABS: Final = {
    **{name: f"List{name.title()}" for name in ("users", "groups", "roles", "policies", "accounts")},
    "providers": "ListOidcProviders",
}
_CHECKS: Final = ("SimulatePrincipalPolicy", "GetRequest")


class People(NamedTuple):
    """The people of one account. `account`: "" for the person's own; the operator may name another (?account=)."""

    console: ConsoleContext
    account: str

    def ask(self, method: str, path: str, content: object = None) -> Any:
        """As ConsoleContext.admin, about this account."""
        return self.console.admin(method, self._about(path), content)

    def ask_all(self, path: str) -> Any:
        """As ConsoleContext.admin_all, about this account."""
        return self.console.admin_all(self._about(path))

    @property
    def account_id(self) -> str:
        """The account's number."""
        if not self.account:
            return self.console.caller.account_id
        return str(self.console.admin("GET", f"/v1/accounts{steps(self.account)}")["account_id"])

    def names(self, collection: str) -> list[str]:
        """The first names of a collection, for suggestions; none for a person who may not list them."""
        action, field = _LISTED[collection]
        if not self.console.may(action):
            return []
        return [name_of(each) for each in self.ask("GET", f"/v1/iam/{collection}?limit={SUGGESTED_MAX}")[field]]

    def search(self, **query: str) -> Any:
        """A page of users: see SearchUsers."""
        return self.ask("GET", f"/v1/iam/user-search?{urlencode(query, quote_via=quote)}")

    def last_used(self) -> dict[str, str]:
        """Access key -> when it was last used, for those whose use is known. Empty while a node does not respond."""
        if not self.console.may("GetAccessKeyLastUsed"):
            return {}
        response = self.console.admin_view(self._about("/v1/iam/access-keys/last-used?partial=true"))
        return {} if response["unreachable"] else dict(response["last_used"])

    def at(self, *names: str, **query: str) -> str:
        """The address of a page below /console/people."""
        path = f"/console/people{steps(*names)}"
        chosen = {name: value for name, value in ({"account": self.account} | query).items() if value}
        return f"{path}?{urlencode(chosen)}" if chosen else path

    def page(self, template: str, **values: object) -> Response:
        """A page of the section."""
        return self.console.page(f"people/{template}", people=self, tabs=self.tabs(), **values)

    def _about(self, path: str) -> str:
        if not self.account:
            return path
        return f"{path}{'&' if '?' in path else '?'}account={quote(self.account, safe='')}"

    def tabs(self) -> list[tuple[str, str]]:
        """(path below /console, text) of the pages that the person may see."""
        may = self.console.may
        paths = {name: self.at(name).removeprefix("/console") for name, action in _TABS.items() if may(action)}
        if has_own_keys(self.console):
            paths["keys"] = "/people/keys"
        if any(map(may, _CHECKS)):
            paths["access"] = "/access"
        return [(path, say(f"people.tab.{name}")) for name, path in paths.items()]


def is_visible(console: ConsoleContext) -> bool:
    """Whether the section has more for the user than their own access keys."""
    return any(map(console.may, (*_TABS.values(), *_CHECKS)))


def has_own_keys(console: ConsoleContext) -> bool:
    """Whether the user may see their own access keys."""
    return console.may("ListOwnKeys") if console.is_external else console.rights.on_self("ListAccessKeys")


def people_of(console: ConsoleContext) -> People:
    """The account whose identities the URL selects."""
    return People(console, request.args.get("account", ""))


def show_start(console: ConsoleContext) -> Any:
    """The first page of the section that the person may see."""
    tabs = People(console, "").tabs()
    return console.go(f"/console{tabs[0][0] if tabs else '/people/keys'}")


# Lists.


def show_list(console: ConsoleContext, kind: str, error: str = "") -> Any:
    """Users, groups or roles; with `q` those whose name contains it. `error`: why a new one was refused."""
    people, wanted = people_of(console), request.args.get("q", "").strip()
    check_kind(kind)
    if kind == "users":
        found = people.search(q=wanted, group=request.args.get("group", ""), after=request.args.get("after", ""))
        entries, following = found["users"], found["next"]
    elif wanted:
        all_of_them = people.ask_all(f"/v1/iam/{kind}?limit=1000")[kind]
        entries = [each for each in all_of_them if wanted.lower() in name_of(each).lower()][:SUGGESTED_MAX]
        following = ""
    else:
        found = people.ask("GET", f"/v1/iam/{kind}?after={quote(request.args.get('after', ''), safe='')}")
        entries, following = found[kind], found["next"]
    providers = people.names("oidc-providers") if kind == "roles" else []
    return people.page(
        f"{kind}.html",
        entries=entries,
        following=following,
        wanted=wanted,
        error=error,
        choices=[(name, say("people.trust.provider", name=name)) for name in providers],
        trusted=_trusted,
    )


def _trusted(trust: Mapping[str, Any]) -> list[str]:
    """Whom a trust policy allows, in short: the last part of each ARN."""
    statements = trust["Statement"] if isinstance(trust["Statement"], list) else [trust["Statement"]]
    found = []
    for statement in statements:
        named = statement.get("Principal", "*") if statement["Effect"] == "Allow" else {}
        for texts in named.values() if isinstance(named, dict) else [named]:
            found += [text.split(":", 5)[-1] for text in ([texts] if isinstance(texts, str) else texts)]
    return found


def create(console: ConsoleContext, kind: str) -> Any:
    """Create a user, group or role, and show it."""
    people, name = people_of(console), request.form["name"].strip()
    check_kind(kind)
    body: dict[str, Any] = {"username" if kind == "users" else "name": name}
    if kind == "roles":
        body["trust"] = _new_trust(people)
    try:
        people.ask("POST", f"/v1/iam/{kind}", body)
    except ApiError as refused:
        return show_list(console, kind, refused.message)
    return console.go(people.at(kind, name), "people_created")


def _new_trust(people: People) -> dict[str, Any]:
    """The trust policy of a new role, by who is to use it: an OIDC provider, the directory, or users of the account."""
    trusted = request.form.get("trusted", "")
    if trusted == "directory":
        principal, action = {"Federated": "ldap"}, "sts:AssumeRoleWithLDAPIdentity"
    elif trusted:
        provider = f"arn:aws:iam::{people.account_id}:oidc-provider/{trusted}"
        principal, action = {"Federated": provider}, "sts:AssumeRoleWithWebIdentity"
    else:
        principal, action = {"AWS": f"arn:aws:iam::{people.account_id}:root"}, "sts:AssumeRole"
    statement = {"Effect": "Allow", "Principal": principal, "Action": action}
    return {"Version": "2012-10-17", "Statement": [statement]}


def name_of(entity: Mapping[str, Any]) -> str:
    """The name of a user, group, role or policy."""
    return str(entity.get("username") or entity["name"])


def posted_policy() -> str:
    """The policy in the form that was sent."""
    return posted_text("document")


def check_kind(kind: str) -> None:
    """Raises ApiError for a page that does not exist."""
    if kind not in KINDS:
        raise ApiError(404, "NoSuchPage", say("site.no_such_page", path=kind[:200]))


def steps(*names: str) -> str:
    """The end of a path: ("access-keys", "AKIA…") -> "/access-keys/AKIA…"."""
    return "".join(f"/{quote(name, safe='')}" for name in names)


def iam(*names: str) -> str:
    """A path of the admin API below /v1/iam."""
    return f"/v1/iam{steps(*names)}"
