"""Logins by a directory: whose password is believed, what is asked of the directory, and which role is given."""

import socket

import pytest

from app.adapters.ldap_directory import LdapDirectory, LdapSettings
from app.core import limits
from app.core.errors import CommandRefused, S3Error, Unavailable
from app.services.auth.authentication import LoginThrottle
from app.services.context import ANONYMOUS_CALLER
from app.services.iam.directory_login import DirectoryLogin, DirectoryRole
from app.services.iam.sts import SessionOptions
from tests.support.certificates import certificate, contexts, pem
from tests.support.identity.identities import ROLE_ARN, TEAM, Identities, allow, trust
from tests.support.identity.ldap_server import Directory

__all__ = ["contexts", "pem"]

BASE = "dc=example,dc=org"
ANN, BEN, SERVICE = (f"uid={name},ou=people,{BASE}" for name in ("ann", "ben", "service"))
STAFF = f"cn=staff,ou=groups,{BASE}"
PEOPLE = {
    ANN: ({"uid": ["ann"], "mail": ["ann@example.org", "shared@example.org"]}, "ann's password"),
    BEN: ({"uid": ["ben"], "mail": ["ben@example.org", "shared@example.org"]}, "ben's password"),
    SERVICE: ({"cn": ["service"]}, "service password"),
}


@pytest.fixture
def directory():
    with Directory(PEOPLE, {STAFF: [ANN]}) as made:
        yield made


def place(directory, **changes):
    wanted = {"bind_dn": SERVICE, "bind_password": "service password", "user_base": BASE, "group_base": BASE}
    return LdapSettings(directory.url, starttls=False, **(wanted | changes))


@pytest.fixture
def ldap(directory):
    return LdapDirectory(place(directory))


def test_a_person_is_known_by_their_own_password_with_their_groups(ldap):
    assert ldap.authenticate("ann", "ann's password")[:2] == (ANN, (STAFF,))
    assert ldap.authenticate("ben", "ben's password")[:2] == (BEN, ())
    assert ldap.authenticate("ann", "ben's password") is None
    assert ldap.authenticate("eve", "ann's password") is None


def test_an_empty_password_never_reaches_the_directory(directory, ldap):
    assert ldap.authenticate("ann", "") is None
    assert ldap.authenticate("", "x") is None
    assert directory.binds == []


@pytest.mark.parametrize("name", ["*", "a*", "ann)(uid=*", "*)(|(uid=*", "\\2a", "ann\x00", "(", "ann)(cn=*))(|(uid=a"])
def test_user_input_is_escaped_in_filter(directory, ldap, name):
    assert ldap.authenticate(name, "ann's password") is None
    assert all(
        "present" not in asked and "substring" not in asked for asked in directory.asked[1:]
    )  # after the root entry


def test_ambiguous_user_name_is_rejected(directory):
    shared = LdapDirectory(place(directory, user_filter="(mail={user})"))
    assert shared.authenticate("shared@example.org", "ann's password") is None
    assert shared.authenticate("ann@example.org", "ann's password").dn == ANN


def test_unreachable_directory_or_rejected_service_account_is_unavailable(directory):
    with pytest.raises(Unavailable):
        LdapDirectory(place(directory, bind_password="wrong")).authenticate("ann", "ann's password")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        gone = LdapSettings(f"ldap://127.0.0.1:{closed.getsockname()[1]}", "", "", BASE, starttls=False)
        with pytest.raises(Unavailable):
            LdapDirectory(gone).authenticate("ann", "ann's password")


def test_directory_is_verified_and_system_certificates_are_read_once(pem, tmp_path, contexts):
    with Directory(PEOPLE, {STAFF: [ANN]}, pem) as directory:
        for _ in range(2):
            assert LdapDirectory(place(directory)).authenticate("ann", "ann's password")[:2] == (ANN, (STAFF,))
    assert len(contexts) == 1
    certificate(pem, "127.0.0.2")
    with Directory(PEOPLE, {}, pem) as another, pytest.raises(Unavailable):
        LdapDirectory(place(another)).authenticate("ann", "ann's password")
    assert another.binds == []


def test_password_is_not_sent_without_required_tls(directory):
    with pytest.raises(Unavailable):
        LdapDirectory(LdapSettings(directory.url, SERVICE, "service password", BASE)).authenticate(
            "ann", "ann's password"
        )
    assert directory.binds == []


def test_logins_at_once_are_bounded(ldap):
    for _ in range(limits.LDAP_AT_ONCE_MAX):
        assert ldap._free.acquire(blocking=False)
    with pytest.raises(Unavailable):
        ldap.authenticate("ann", "ann's password")


def test_no_repr_shows_the_service_s_password(directory):
    assert "service password" not in repr(place(directory))


# --- roles


@pytest.fixture
def env():
    made = Identities()
    made.set_role(trust=trust({"Federated": "ldap"}, "sts:AssumeRoleWithLDAPIdentity"))
    return made


def login(env, ldap, username, password, *roles, **wanted):
    given = roles or (DirectoryRole(STAFF.lower(), ROLE_ARN),)
    logins = DirectoryLogin(env.users, env.issuing, ldap, given, LoginThrottle(lambda: env.now_ms), env.names)
    return logins.sign_in(env.call_of(ANONYMOUS_CALLER), username, password, SessionOptions(**wanted))


def refused(*arguments, **wanted):
    with pytest.raises((S3Error, CommandRefused)) as caught:
        login(*arguments, **wanted)
    return caught.value.code


def test_a_member_of_the_group_gets_its_role(env, ldap):
    issued = login(env, ldap, "ann", "ann's password", policy=allow("s3:GetObject"))
    who = env.by(issued).caller.identity
    assert who.arn == f"arn:aws:sts::{TEAM}:assumed-role/reader/ann"
    assert who.keys["ldap:user"] == (ANN,)
    assert who.keys["ldap:groups"] == (STAFF,)
    assert len(who.session) == 1


def test_missing_role_and_wrong_password_give_same_error(env, ldap):
    assert refused(env, ldap, "ben", "ben's password") == "AccessDenied"
    assert refused(env, ldap, "ann", "wrong") == "AccessDenied"
    assert refused(env, ldap, "ann", "x" * 2_000) == "AccessDenied"


def test_a_person_may_be_given_a_role_themselves_and_the_first_that_fits_counts(env, ldap):
    env.set_role("writer", trust=trust({"Federated": "ldap"}, "sts:*"))
    writer = ROLE_ARN.replace("reader", "writer")
    roles = (DirectoryRole(ANN.lower(), writer), DirectoryRole(STAFF.lower(), ROLE_ARN))
    assert login(env, ldap, "ann", "ann's password", *roles).session.acts.name == "writer"
    assert login(env, ldap, "ann", "ann's password", *roles[::-1]).session.acts.name == "reader"


def test_trust_policy_of_role_is_decisive(env, ldap):
    env.set_role(trust=trust("*", "sts:*"))
    assert refused(env, ldap, "ann", "ann's password") == "AccessDenied"
    condition = {"ForAnyValue:StringEquals": {"ldap:groups": STAFF}, "StringEquals": {"ldap:username": "ann"}}
    env.set_role(trust=trust({"Federated": "ldap"}, "sts:*", Condition=condition))
    assert login(env, ldap, "ann", "ann's password")
    env.set_role(trust=trust({"Federated": "ldap"}, "sts:*", Condition={"StringEquals": {"ldap:user": BEN}}))
    assert refused(env, ldap, "ann", "ann's password") == "AccessDenied"


def test_login_fails_without_configured_directory(env):
    assert refused(env, None, "ann", "ann's password") == "InvalidAction"


def test_password_guessing_is_throttled_before_reaching_directory(directory, env, ldap):
    roles = (DirectoryRole(STAFF.lower(), ROLE_ARN),)
    logins = DirectoryLogin(env.users, env.issuing, ldap, roles, LoginThrottle(lambda: env.now_ms), env.names)

    def code(password):
        try:
            logins.sign_in(env.call_of(ANONYMOUS_CALLER), "ann", password, SessionOptions())
        except S3Error as error:
            return error.code
        return ""

    assert code("ann's password") == ""
    guesses = limits.ADMIN_FAILURES_FREE + 1
    assert [code(f"guess {number}") for number in range(guesses)] == ["AccessDenied"] * guesses
    heard = len(directory.binds)
    assert code("one more guess") == "SlowDown"
    assert len(directory.binds) == heard
    env.now_ms += 1000 * limits.ADMIN_WAIT_SECONDS_MAX
    assert code("ann's password") == ""


@pytest.mark.parametrize(("code", "name"), [(3, "timeLimitExceeded"), (4, "sizeLimitExceeded"), (32, "noSuchObject")])
def test_incomplete_group_search_refuses_the_sign_in(directory, ldap, code, name):
    directory.group_result = code
    with pytest.raises(Unavailable, match=name):
        ldap.authenticate("ann", "ann's password")
