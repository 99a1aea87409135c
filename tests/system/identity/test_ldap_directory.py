"""Sign-in and the periodic check against real slapd."""

import json
from dataclasses import replace

import ldap3
import pytest

from app.adapters.ldap_directory import LdapDirectory, LdapSettings
from app.core.cluster import Group
from app.core.errors import Unavailable
from app.services.auth.authentication import LoginThrottle
from app.services.auth.authorization import evaluate
from app.services.context import ANONYMOUS_CALLER
from app.services.iam.directory_check import DirectoryCheck
from app.services.iam.directory_login import DirectoryLogin, DirectoryRole
from app.services.iam.directory_names import DirectoryNames
from app.services.iam.sign_in_trial import SignInTest
from app.services.iam.sts import SessionOptions
from tests.support.identity.identities import GET, ROLE_ARN, TEAM, Identities, allow, refused, text, trust
from tests.support.identity.slapd import (
    BASE,
    GROUPS,
    PEOPLE,
    SERVICE,
    SERVICE_PASSWORD,
    Slapd,
    group_dn,
    password_of,
    person_dn,
)

ACCOUNT = f"arn:aws:iam::{TEAM}:root"
STAFF_AS_TYPED = "CN=Staff, OU=groups, DC=example, DC=com"


class Office(Identities):
    def __init__(self, slapd):
        super().__init__()
        self.slapd = slapd
        self.settings = LdapSettings(
            slapd.url, SERVICE, SERVICE_PASSWORD, PEOPLE, group_base=GROUPS, ca_file=slapd.authority.path
        )
        staff = Group("staff", "AGPA1", 1, inline={"all": allow("s3:*")}, external=(f"ldap:groups={STAFF_AS_TYPED}",))
        self.change(groups={"staff": staff})
        self.set_role(trust=trust({"Federated": "ldap"}, "sts:*"))

    def directory(self, **changes):
        return LdapDirectory(replace(self.settings, **changes))

    def sign_in(self, name, role=ACCOUNT, typed="", **changes):
        roles = (DirectoryRole(STAFF_AS_TYPED, ROLE_ARN),)
        login = DirectoryLogin(
            self.users, self.issuing, self.directory(**changes), roles, LoginThrottle(int), self.names
        )
        return login.sign_in(self.call_of(ANONYMOUS_CALLER), typed or name, password_of(name), SessionOptions(), role)

    def check(self, **changes):
        check = DirectoryCheck(self.users, self.directory(**changes), lambda: self.now_ms, lambda *_: None, self.names)
        check.run()
        return " ".join(condition.message for condition in check.conditions)

    def can_read(self, issued):
        return evaluate(self.by(issued), GET).allowed


@pytest.fixture
def office(tmp_path):
    with Slapd(tmp_path / "ldap", size_limit=5) as slapd:
        slapd.add_person("ann", "staff", mail="ann@example.com")
        slapd.add_person("carl", "staff", "contractors")
        yield Office(slapd)


def denial(condition, **elements):
    return {"Effect": "Deny", "Action": "*", "Condition": condition, **elements}


@pytest.mark.parametrize("role", [ACCOUNT, ROLE_ARN])
def test_deny_by_group_applies_to_users_and_roles(office, role):
    condition = {"ForAnyValue:StringEquals": {"ldap:groups": group_dn("contractors").upper().replace(",", ", ")}}
    inline = {"all": allow("s3:*"), "deny": text(denial(condition, Resource="*"))}
    office.set_role(inline=inline)
    office.change(groups={"staff": replace(office.now.accounts["team"].groups["staff"], inline=inline)})
    assert office.can_read(office.sign_in("ann", role))
    assert not office.can_read(office.sign_in("carl", role))


@pytest.mark.parametrize("typed", ["Carl", " carl ", "\uff43arl"])
def test_trust_policy_denies_a_name_in_every_spelling(office, typed):
    trusted = json.loads(office.now.accounts["team"].roles["reader"].trust)["Statement"]
    assert office.sign_in("carl", ROLE_ARN, typed).session.name == "carl"
    denied = denial({"StringEquals": {"ldap:username": "carl"}}, Principal={"Federated": "ldap"})
    office.set_role(trust=text(*trusted, denied))
    assert refused(office.sign_in, "carl", ROLE_ARN, typed) == "AccessDenied"


@pytest.mark.parametrize("role", [ACCOUNT, ROLE_ARN])
def test_identity_follows_the_entry_and_not_the_name(office, role):
    for name in ("иван", "олег"):
        office.slapd.add_person(name, "staff")
    assert office.sign_in("иван", role).unique_id != office.sign_in("олег", role).unique_id
    by_mail = office.sign_in("ann", role, "Ann@example.com", user_filter="(|(uid={user})(mail={user}))")
    assert by_mail.unique_id == office.sign_in("ann", role).unique_id


def test_successor_with_the_same_dn_is_another_user(office):
    first = office.sign_in("ann")
    office.slapd.remove_person("ann")
    office.slapd.add_person("ann")
    second = office.sign_in("ann")
    assert office.check() == ""
    assert second.arn != first.arn
    assert refused(office.by, first) == "InvalidToken"
    assert office.can_read(second)


def test_renamed_entry_keeps_its_user(office):
    issued = office.sign_in("ann")
    with office.slapd.managing() as manager:
        manager.modify_dn(person_dn("ann"), "uid=anna")
    office.slapd.join("anna", "staff")
    assert office.check() == ""
    assert office.by(issued).caller.identity.keys["ldap:username"] == ("anna",)


def test_locked_entry_loses_access_until_it_is_unlocked(office):
    issued = office.sign_in("ann")
    with office.slapd.managing() as manager:
        manager.modify(person_dn("ann"), {"pwdAccountLockedTime": [(ldap3.MODIFY_REPLACE, ["000001010000Z"])]})
        office.check()
        assert refused(office.by, issued) == "InvalidToken"
        manager.modify(person_dn("ann"), {"pwdAccountLockedTime": [(ldap3.MODIFY_REPLACE, [])]})
    office.check()
    assert office.can_read(issued)


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        ({"ca_file": None}, "set identity_ca_file"),
        ({"bind_password": "wrong"}, "invalidCredentials"),
        ({"bind_dn": "", "bind_password": ""}, "rights of ldap_bind_dn"),
        ({"user_base": f"ou=none,{BASE}"}, "ldap_user_base"),
        ({"user_base": GROUPS}, "ldap_user_base"),
        ({"group_base": f"ou=none,{BASE}"}, "ldap_group_base"),
        ({}, "Connection refused"),
    ],
)
def test_fault_of_the_directory_is_named_and_removes_no_user(office, fault, cause):
    issued = office.sign_in("ann")
    if not fault:
        office.slapd.stop()
    assert cause in office.check(**fault)
    assert office.can_read(issued)
    test = SignInTest(office, office.directory(**fault), (), None, "", office.names)
    assert cause in test.of_ldap_user(office.call("AKIAROOT"), office.now.accounts["team"], "ann").problem


def test_incomplete_groups_refuse_a_sign_in_and_do_not_stop_the_check_of_others(office):
    ann, carl = office.sign_in("ann"), office.sign_in("carl")
    for number in range(5):
        office.slapd.join("ann", f"more-{number}")
    office.slapd.remove_person("carl")
    with pytest.raises(Unavailable, match="sizeLimitExceeded"):
        office.sign_in("ann")
    assert "1 cannot be checked, such as ann" in office.check()
    assert office.can_read(ann)
    assert refused(office.by, carl) == "InvalidToken"


def test_unchanged_entry_causes_no_write_and_starttls_uses_the_private_ca(office):
    office.sign_in("ann")
    state, office.now_ms = office.now, office.now_ms + 1000
    office.sign_in("ann", url=f"ldap://127.0.0.1:{office.slapd.port}")
    assert office.check() == ""
    assert office.now is state


@pytest.mark.parametrize("name", ["m\u00b2", "\u05d3\u05df"])
def test_password_reaches_the_directory_as_typed(office, name):
    office.slapd.add_person("eve", "staff", userPassword=password_of(name))
    assert office.can_read(office.sign_in(name, typed="eve"))
    assert [office.directory().authenticate("eve", wrong) for wrong in ("\a", "\0", "\u00ad")] == [None] * 3


def test_directory_without_any_group_changes_no_membership(office):
    issued, state = office.sign_in("carl"), office.now
    with office.slapd.managing() as manager:
        manager.delete(group_dn("staff"))
        manager.delete(group_dn("contractors"))
    assert "no group at all" in office.check()
    with pytest.raises(Unavailable, match="no group at all"):
        office.sign_in("carl")
    test = SignInTest(office, office.directory(), (), None, "", office.names)
    assert "no group at all" in test.of_ldap_user(office.call("AKIAROOT"), state.accounts["team"], "carl").problem
    assert office.now is state
    with office.slapd.managing() as manager:
        manager.add(group_dn("staff"), "posixGroup", {"gidNumber": 1})  # it has no members
    assert office.check() == ""
    assert refused(office.by, issued) == "InvalidToken"


@pytest.mark.parametrize(
    "end", [{"pwdEndTime": "20900101000000Z"}, {"objectClass": "shadowAccount", "shadowExpire": 43_830}], ids=str
)
def test_expired_account_loses_access(office, end):
    with office.slapd.managing() as manager:
        manager.modify(person_dn("ann"), {name: [(ldap3.MODIFY_ADD, [value])] for name, value in end.items()})
    office.now_ms = 3_786_912_000_000 - 1  # the last moment of 2089
    issued = office.sign_in("ann")
    office.now_ms += 1
    assert refused(office.sign_in, "ann", ROLE_ARN) == "AccessDenied"
    assert office.check() == ""
    assert refused(office.by, issued) == "InvalidToken"


def restrict_contractors(office, place, dn):
    groups = office.now.accounts["team"].groups
    if place == "mapping":
        inline = {"deny": text(denial({"Null": {"aws:username": "false"}}, Resource="*"))}
        group = Group("limited", "AGPA2", 1, inline=inline, external=(f"ldap:groups={dn}",))
    elif place == "deny":
        inline = {"deny": text(denial({"ForAnyValue:StringEquals": {"ldap:groups": dn}}, Resource="*"))}
        group = replace(groups["staff"], inline={"all": allow("s3:*"), **inline})
    else:
        condition = {"StringNotEquals": {"ldap:groups": dn}}
        group = replace(groups["staff"], inline={"others": allow("s3:*", Condition=condition)})
    office.change(groups={**groups, group.name: group})


@pytest.mark.parametrize("place", ["deny", "negated allow", "mapping"])
def test_restriction_outlasts_the_renaming_of_its_group(office, place):
    restrict_contractors(office, place, "CN=Contractors, OU=groups, DC=example, DC=com")
    office.slapd.add_person("newcomer", "staff", "contractors")
    sessions = [office.sign_in("ann"), office.sign_in("carl")]
    assert office.check() == ""
    with office.slapd.managing() as manager:
        manager.modify_dn(group_dn("contractors"), "cn=agency")
    sessions.append(office.sign_in("newcomer"))
    for _ in range(2):
        assert "does not have: 1; CN=Contractors" in office.check()
        assert [office.can_read(each) for each in sessions] == [True, False, False]
    restrict_contractors(office, place, group_dn("agency"))
    office.slapd.leave("carl", "agency")
    assert office.check() == ""
    assert [office.can_read(each) for each in sessions] == [True, True, False]


def store_as_release_0_4(office):
    """It stored only the present DNs."""

    def stripped(user):
        claims = {name: user.external.claims[name] for name in ("user", "username", "groups")}
        return replace(user, external=replace(user.external, claims=claims))

    users = office.now.accounts["team"].users
    office.change(users={name: stripped(user) if user.external.claims else user for name, user in users.items()})


@pytest.mark.parametrize("place", ["deny", "negated allow", "mapping"])
def test_restriction_applies_to_a_group_that_was_renamed_before_the_upgrade(office, place):
    with office.slapd.managing() as manager:
        manager.modify_dn(group_dn("contractors"), "cn=agency")
    sessions = [office.sign_in("ann"), office.sign_in("carl")]
    store_as_release_0_4(office)
    restrict_contractors(office, place, group_dn("contractors"))
    for _ in range(2):
        assert "does not have: 1" in office.check()
        assert [office.can_read(each) for each in sessions] == [False, False]
    restrict_contractors(office, place, group_dn("agency"))
    assert office.check() == ""
    assert [office.can_read(each) for each in sessions] == [True, False]


@pytest.mark.parametrize(("denied", "can_read"), [("carl", True), ("ann-before-renaming", False)])
def test_after_the_upgrade_a_missing_user_dn_is_harmless_only_if_its_owner_is_known(office, denied, can_read):
    session = office.sign_in("ann")
    office.sign_in("carl")
    office.slapd.remove_person("carl")
    office.check()
    store_as_release_0_4(office)
    deny = text(denial({"StringEquals": {"ldap:user": person_dn(denied)}}, Resource="*"))
    staff = office.now.accounts["team"].groups["staff"]
    office.change(groups={"staff": replace(staff, inline={**staff.inline, "deny": deny})})
    assert "does not have: 1" in office.check()
    assert office.can_read(session) == can_read


def test_missing_dns_of_bucket_policies_are_reported_and_kept_while_the_database_is_unreachable(office):
    dns = [group_dn("contractors"), "cn=a,dc=elsewhere", f"cn=a,,{GROUPS}", f"cn=*,{GROUPS}"]
    office.bucket_policies["bucket b"] = allow(Principal="*", Condition={"StringNotLike": {"ldap:groups": dns}})
    assert "does not have: 2; cn=a,dc=elsewhere in bucket b" in office.check()
    office.sign_in("carl")

    def unreachable():
        raise Unavailable("no database")

    office.names = DirectoryNames(office.state, unreachable)
    with office.slapd.managing() as manager:
        manager.modify_dn(group_dn("contractors"), "cn=agency")
    assert group_dn("contractors") in office.by(office.sign_in("carl")).caller.identity.keys["ldap:missing_groups"]
    assert "no database" in office.check()
