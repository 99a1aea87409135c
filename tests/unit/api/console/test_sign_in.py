"""The STS requests of a console sign-in, and the search among many external users."""

from types import SimpleNamespace
from unittest.mock import MagicMock
from urllib.parse import parse_qsl

import pytest

from app.api.admin.endpoints import AdminRequest
from app.api.admin.user_search import search_users
from app.api.console.sign_in import SignIn, SignInOptions
from app.core.cluster import Account, Group, User
from app.core.cluster.people import ExternalIdentity
from app.ports.identity import ProvenIdentity

SESSION = b'<R xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><SessionToken>token</SessionToken></R>'


@pytest.mark.parametrize(
    ("refusals", "expected"),
    [({}, [None]), ({None: "ValidationError", "first": "AccessDenied"}, [None, "first", "second"])],
    ids=["current gateway", "gateway of 0.3.0"],
)
def test_roles_are_tried_in_turn_only_at_an_old_gateway(refusals, expected):
    asked = []

    def send(*request):
        asked.append(role := dict(parse_qsl(request[-1].decode())).get("RoleArn"))
        body = f"<E><Code>{refusals[role]}</Code></E>".encode() if role in refusals else SESSION
        return MagicMock(status=400 if role in refusals else 200, read=lambda _: body)

    options = SignInOptions(roles=("first", "second"))
    sign_in = SignIn(None, SimpleNamespace(send=send), MagicMock(), MagicMock(), options)
    assert (sign_in.begin_with_token(ProvenIdentity("jwt", "eve"), "", None), asked) == ("token", expected)


def account_of_many() -> Account:
    users = {}
    for number in range(10_000):
        person = ExternalIdentity("ldap", str(number), f"Person {number}", {"groups": (f"cn=g{number % 40}",)})
        users[f"u{number:04}"] = User(f"u{number:04}", f"AIDA{number}", 1, external=person)
    groups = {f"g{n}": Group(f"g{n}", f"AGPA{n}", 1, external=(f"ldap:groups=cn=g{n}",)) for n in range(40)}
    return Account("000000000001", "a" * 64, "root", "", 1, (), users=users, groups=groups)


def test_users_are_found_by_name_and_by_group_in_pages():
    account, members, after = account_of_many(), [], ""

    def search(**query):
        return search_users(account, AdminRequest(None, "root", {}, query))

    assert [user.username for user in search(q="person 9999").users] == ["u9999"]
    assert search(group="missing").users == []
    while after or not members:
        page = search(group="g7", after=after)
        assert page.users
        members, after = members + [user.username for user in page.users], page.next
    assert members == [f"u{number:04}" for number in range(7, 10_000, 40)]
