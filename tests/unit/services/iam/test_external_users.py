"""People of an OIDC provider as users: admission, claims in policies, keys, links and removal."""

import sys
import time
from dataclasses import replace
from hashlib import sha256

import pytest

from app.adapters.cluster.state_file import StateCodec
from app.core import limits
from app.core.cluster import Holder, Who
from app.core.cluster.people import person_of
from app.core.cluster.site import FOLLOWER, Site
from app.core.cluster.state import ServiceTerms
from app.core.errors import CommandRefused, Unavailable
from app.core.trusted_date import TrustedDate
from app.services.cluster.restore_harm import identity_harm
from app.services.deferred.submitters import owner_of
from app.services.iam.iam import Accounts, EntityFields
from app.services.iam.minio_identities import MinioIdentities
from app.services.iam.sign_in_trial import SignInTest
from app.services.iam.sts import SessionOptions
from tests.support.identity.company import ACCOUNT, Company, denying, may
from tests.support.identity.identities import OTHER, ROLE_ARN, TEAM, allow, refused, trust
from tests.support.identity.oidc_issuer import Issuer

DAY_MS = 86_400_000


@pytest.fixture
def company():
    with Issuer() as issuer:
        yield Company(issuer)


def test_session_has_the_policies_of_all_groups_and_follows_mappings(company):
    issued = company.sign_in(groups=["design", "sales"])
    assert [may(company.by(issued), f"{name}/k") for name in ("design", "sales", "other")] == [True, True, False]
    company.iam.change_external_members(Who("team", "group", "sales"), [], [f"{company.issuer.name}:groups = sales"])
    assert [may(company.by(issued), f"{name}/k") for name in ("design", "sales")] == [True, False]


def test_person_without_a_group_gets_no_user_but_can_fall_back_to_a_role(company):
    state = company.now
    assert refused(lambda: company.sign_in(groups=["other"])) == "AccessDenied"
    assert company.sign_in("", fallbacks=[ROLE_ARN + "x", ROLE_ARN], groups=None).arn.endswith(
        "assumed-role/reader/ann"
    )
    assert company.now is state


def test_same_name_is_not_the_same_person(company):
    arns = {company.sign_in(sub=sub, preferred_username="mia").arn for sub in ("1", "2", "1")}
    assert len(arns) == 2
    assert not company.now.accounts["team"].users["mia"].external.provider
    sessions = [company.sign_in(ROLE_ARN, SessionOptions("mia"), sub=sub) for sub in ("1", "2")]
    assert len({owner_of(company.by(each).caller, company.now) for each in sessions}) == 2


def test_name_that_urls_cannot_contain_gets_a_suffix(company):
    assert "/external/..-" in company.sign_in(preferred_username="..").arn


def test_repeated_sign_in_writes_nothing_and_an_older_token_restores_nothing(company):
    company.sign_in(groups=["design", "x"], jti="1", acr="1")
    state = company.now
    company.sign_in(groups=["x", "design"], jti="2", acr="0")
    stale = company.sign_in(groups=["design", "sales"], iat=int(time.time()) - 100)
    assert not may(company.by(stale), "sales/k")
    assert company.now is state


@pytest.mark.parametrize("role", [ACCOUNT, ROLE_ARN])
@pytest.mark.parametrize("prefix", ["ISSUER", "jwt"])
def test_claims_are_condition_keys_and_variables(company, role, prefix):
    prefix = prefix.replace("ISSUER", company.issuer.name)
    inline = {
        "home": allow("s3:*", [f"arn:aws:s3:::home/${{{prefix}:preferred_username}}/*", "arn:aws:s3:::design/*"]),
        "deny": denying(f"{prefix}:realm_access.Roles", "contractor"),
    }
    company.set_role(inline=inline)
    for name, policy in inline.items():
        company.grant(policy, name=name)
    ann = company.by(company.sign_in(role, realm_access={"Roles": []}))
    carl = company.by(company.sign_in(role, sub="2", preferred_username="carl", realm_access={"Roles": ["contractor"]}))
    paths = ("home/ann/k", "home/carl/k", "design/secret/k")
    assert [may(ann, path) for path in paths] == [True, False, True]
    assert [may(carl, path) for path in paths] == [False, True, False]


@pytest.mark.parametrize(
    "claims",
    [
        {"groups": [sha256(b"%d" % number).hexdigest()[:32] for number in range(300)]},
        {"groups": None, "_claim_names": {"groups": "src1"}},
    ],
)
def test_deny_applies_to_a_role_session_whose_groups_are_unknown(company, claims):
    company.set_role(inline={"all": allow(), "deny": denying(f"{company.issuer.name}:groups", "contractors")})
    issued = company.sign_in(ROLE_ARN, **claims)
    assert len(issued.token) <= limits.SESSION_CLAIMS_CHARS_MAX
    assert [may(company.by(issued), path) for path in ("design/k", "design/secret/k")] == [True, False]


def test_token_without_all_groups_changes_no_user(company):
    issued = company.sign_in()
    assert refused(lambda: company.sign_in(groups=None, hasgroups=True)) == "AccessDenied"
    assert may(company.by(issued), "design/k")


def test_short_name_of_a_claim_grants_nothing_in_another_account(company):
    company.grant(allow("sts:AssumeRole"))
    inline = {"p": allow("s3:*", ["arn:aws:s3:::open/*", "arn:aws:s3:::home/${jwt:preferred_username}/*"])}
    company.set_role("guest", "other", trust=trust({"AWS": TEAM}), inline=inline)
    arn = f"arn:aws:iam::{OTHER}:role/guest"
    guest = company.by(company.sessions.assume_role(company.by(company.sign_in()), arn, SessionOptions("visit")))
    assert [may(guest, path, account=OTHER) for path in ("open/k", "home/ann/k")] == [True, False]


@pytest.mark.parametrize("ending", ["disabled", "disabled by the operator", "deleted", "left", "provider deleted"])
def test_removal_ends_every_derived_credential(company, ending):
    company.set_role("next", trust=trust("*"))
    signed_in = company.sign_in()
    call = company.by(signed_in)
    key = company.keys(call).create("rclone", 30).access_key
    sessions = [signed_in, company.sessions.link_session(call, "design", "k", 86_400)]
    sessions.append(company.sessions.session_token(company.call(key), None))
    if ending.startswith("disabled"):
        sessions.append(company.sign_in(ROLE_ARN))
    for origin in (call, company.call(key), company.by(sessions[-1])):
        sessions.append(company.sessions.assume_role(origin, ROLE_ARN.replace("reader", "next"), SessionOptions("xx")))
    assert {person_of(company.by(each).caller.identity) for each in sessions} == {(company.issuer.name, "id-1", "ann")}
    ann = company.now.accounts["team"].users["ann"]
    {
        "disabled": lambda: company.iam.set_disabled(Holder("team", "ann"), True),
        "disabled by the operator": lambda: company.change("root", users={"ann": replace(ann, disabled=True)}),
        "deleted": lambda: company.iam.delete(Who("team", "user", "ann")),
        "left": lambda: refused(lambda: company.sign_in(groups=[])),
        "provider deleted": lambda: company.change(oidc_providers={}),
    }[ending]()
    assert {refused(company.by, each) for each in sessions} == {"InvalidToken"}
    assert getattr(company.callers.lookup(key), "secret", None) is None
    if ending.startswith("disabled"):
        assert {refused(company.sign_in, role) for role in (ACCOUNT, ROLE_ARN)} == {"AccessDenied"}


def test_no_key_is_created_while_the_date_is_in_doubt(company, monkeypatch):
    call = company.by(company.sign_in())
    monkeypatch.setattr(company.commands, "date", lambda: TrustedDate(call.now_ms, False, 1_100 * 86_400_000))
    with pytest.raises(Unavailable, match="the clock jumped"):
        company.keys(call).create("laptop", 1)


def test_keys_expire_and_only_an_unrestricted_sign_in_creates_them(company):
    call = company.by(company.sign_in())
    key = company.keys(call).create("rclone", 2).access_key
    restricted = company.by(company.sign_in(options=SessionOptions(policy=allow())))
    for other in (company.call(key), restricted, company.by(company.sign_in(ROLE_ARN)), company.call("AKIAMIA")):
        assert refused(company.keys, other) == "AccessDenied"
        assert refused(company.sessions.link_session, other, "design", "k", 60) == "AccessDenied"
    assert refused(company.keys(company.by(company.sign_in(sub="2"))).delete, key) == "NoSuchEntity"
    assert refused(Accounts(company.commands, company.sealer.seal).add_key, Holder("team", "ann")) == "InvalidInput"
    minio, lasting = (
        MinioIdentities(company.commands, company.sealing, "team"),
        ServiceTerms(call.caller.identity.unique_id),
    )
    assert refused(minio.create_service_account, lasting, "", "") == "InvalidInput"
    company.now_ms += DAY_MS
    assert may(company.call(key), "design/k")
    company.now_ms += DAY_MS
    assert not may(company.call(key), "design/k")


def test_link_outlasts_the_sign_in_and_reads_only_its_object(company):
    link = company.sessions.link_session(company.by(company.sign_in()), "design", "a*${x}?", 7 * 86_400)
    company.now_ms += 6 * DAY_MS
    call = company.by(link)
    assert may(call, "design/a*${x}?")
    assert not may(call, "design/ab${x}c")
    assert not may(call, "design/a*${x}?", "s3:PutObject")


def test_policy_claim_names_policies_only_in_the_operators_account(company):
    company.change("root", oidc_providers=company.now.accounts["team"].oidc_providers)
    for account in ("root", "team"):
        company.iam.create(Who(account, "policy", "reading"), EntityFields(document=allow("s3:GetObject")))
    assert may(company.by(company.sign_in("", policy="unknown, reading")), "any/k", account="9" * 12)
    assert refused(lambda: company.sign_in("", policy="AdministratorAccess")) == "AccessDenied"
    assert not may(company.by(company.sign_in(policy="reading")), "any/k")


@pytest.mark.parametrize(
    "rule",
    ["design", "ldap:group=cn=a", "ldap:groups=devs", "other.example:groups=a", "ISSUER:aud=app", "ISSUER:email=*@a"],
)
def test_member_rule_that_cannot_match_is_refused(company, rule):
    rule = rule.replace("ISSUER", company.issuer.name)
    assert refused(company.iam.change_external_members, Who("team", "group", "sales"), [rule], []) == "InvalidInput"


def test_cluster_with_older_nodes_stores_no_new_format(company):
    company.now = replace(company.now, cluster_id="c" * 32, formats=6)
    fields = EntityFields(external=("ldap:user=*",))
    assert refused(company.iam.create, Who("team", "group", "all"), fields) == "UpgradeInProgress"
    assert refused(company.sign_in) == "AccessDenied"
    assert company.sign_in(ROLE_ARN)


def test_renamed_user_is_found_after_a_restart(company):
    first = company.sign_in()
    company.iam.rename(Who("team", "user", "ann"), "anna", "/")
    company.now = state = StateCodec().decode(StateCodec().encode(company.now))
    assert company.sign_in().unique_id == first.unique_id
    assert company.now is state


@pytest.mark.parametrize(
    ("claims", "cause"), [({"aud": None}, "no aud claim"), ({"aud": "x"}, "['app', 'cli']"), ({"iat": 2**32}, "clocks")]
)
def test_rejected_token_is_explained(company, claims, cause):
    test, token = (
        SignInTest(company, None, (), lambda: company.issuers, "", company.names),
        company.issuer.token(**claims),
    )
    assert cause in test.of_token(company.call("AKIAROOT"), company.now.accounts["team"], token).problem


def unrestricted_by_restoring(company, older):
    return [name for harm in identity_harm(company.now, older) if not harm.allowed for name in harm.examples]


def test_restore_needs_consent_to_admit_a_disabled_person(company):
    before_first_sign_in = company.now
    company.sign_in()
    enabled = company.now
    assert unrestricted_by_restoring(company, before_first_sign_in) == []
    company.iam.set_disabled(Holder("team", "ann"), True)
    assert unrestricted_by_restoring(company, enabled) == ["team/ann"]
    assert unrestricted_by_restoring(company, before_first_sign_in) == ["team/ann"]


def test_restore_needs_consent_to_bring_back_a_mapping_or_older_claims(company):
    company.sign_in()
    older = company.now
    company.iam.change_external_members(Who("team", "group", "sales"), [], [f"{company.issuer.name}:groups=sales"])
    company.sign_in(groups=["design", "contractors"])
    assert unrestricted_by_restoring(company, older) == ["team/ann", "team/sales"]


def lines_executed(work):
    count, previous = 0, sys.gettrace()

    def trace(frame, *_):
        nonlocal count
        count += "/app/" in frame.f_code.co_filename
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(previous)
    return count


def test_cost_of_a_sign_in_and_a_read_does_not_grow_with_the_users(company):
    key = company.keys(company.by(company.sign_in())).create("rclone", 1).access_key
    own, costs = company.now.accounts["team"].users, []

    def work():
        assert may(company.by(company.sign_in(sub="new", preferred_username="new")), "design/k")
        assert may(company.by(company.sign_in()), "design/k")
        assert may(company.call(key), "design/k")

    for count in (1, 1_000, 10_000):  # the first round fills the caches
        ann = own["ann"]
        names = [f"user-{number}" for number in range(count)]
        many = {
            name: replace(ann, name=name, unique_id=name, external=replace(ann.external, subject=name))
            for name in names
        }
        company.change(users=many | own)
        costs.append(lines_executed(work))
    assert 0 < costs[2] <= costs[1]
    assert company.iam.create(Who("team", "user", "local"), EntityFields())


def test_a_follower_admits_a_person_with_another_group_only_if_it_changes_no_permission(company):
    company.grant(denying(f"{company.issuer.name}:groups", "contractors"))
    company.sign_in()
    company.now = replace(company.now, site=Site(FOLLOWER))
    assert may(company.by(company.sign_in(groups=["design", "chess"])), "design/secret/k")
    contractor = company.by(company.sign_in(groups=["design", "contractors"]))
    assert (may(contractor, "design/k"), may(contractor, "design/secret/k")) == (True, False)
    for groups in (["design", "sales"], ["chess"]):
        with pytest.raises(CommandRefused, match="read-only"):
            company.sign_in(groups=groups)
