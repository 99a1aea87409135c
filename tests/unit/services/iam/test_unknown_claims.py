"""Claims that a token lacks or that are unverified, claims from UserInfo, and the claim that identifies a person."""

from dataclasses import replace

import pytest

from app.adapters.cluster.state_file import StateCodec
from app.core.cluster import Holder, Who
from app.core.cluster.people import DEFAULT_RULES
from app.core.errors import S3Error
from app.services.iam.iam import EntityFields
from app.services.iam.sign_in_trial import SignInTest
from tests.support.identity.company import ACCOUNT, Company, denying, may
from tests.support.identity.identities import ROLE_ARN, allow, refused
from tests.support.identity.oidc_issuer import DeviceIssuer

CARL = {"email": "carl@example.com", "email_verified": True}


@pytest.fixture
def company():
    with DeviceIssuer() as issuer:
        yield Company(issuer)


def test_token_without_a_mapped_claim_is_refused_and_stores_nothing(company):
    company.map("design", "email=carl@example.com")
    issued = company.sign_in(groups=["sales"], **CARL)
    state = company.now
    with pytest.raises(S3Error, match="lacks the claim groups"):
        company.sign_in(groups=None, **CARL)
    assert company.now is state
    assert may(company.by(issued), "sales/k")


def test_token_without_a_claim_that_the_users_policy_tests_erases_nothing(company):
    company.grant(denying("jwt:Team", "contractors"))
    issued = company.sign_in(Team="staff")
    with pytest.raises(S3Error, match="lacks the claim Team"):
        company.sign_in()
    assert may(company.by(issued), "design/secret/k")


def test_disabled_person_stores_nothing(company):
    company.sign_in()
    company.iam.set_disabled(Holder("team", "ann"), True)
    state = company.now
    assert refused(lambda: company.sign_in(groups=["sales"])) == "AccessDenied"
    assert company.now is state


@pytest.mark.parametrize("role", [ACCOUNT, ROLE_ARN])
@pytest.mark.parametrize("prefix", ["ISSUER", "jwt"])
@pytest.mark.parametrize(
    ("claims", "optional", "is_known"), [({}, (), False), ({"team": []}, (), True), ({}, ("team",), True)]
)
def test_missing_claim_denies_unless_it_is_empty_or_optional(company, role, prefix, claims, optional, is_known):
    key = f"{prefix.replace('ISSUER', company.issuer.name)}:team"
    inline = {
        "design": allow("s3:*", ["arn:aws:s3:::home/${jwt:absent}/*", "arn:aws:s3:::design/*"]),
        "deny": denying(key, "contractors"),
        "others": allow("s3:*", "arn:aws:s3:::staff/*", Condition={"StringNotEquals": {key: "contractors"}}),
    }
    company.set_role(inline=inline)
    for name, policy in inline.items():
        company.grant(policy, name=name)
    company.set_rules(optional_claims=optional)
    call = company.by(company.sign_in(role, **claims))
    assert [may(call, path) for path in ("design/k", "design/secret/k", "staff/k")] == [True, is_known, is_known]


def test_group_mapped_after_the_sign_in_denies_but_does_not_allow(company):
    issued = company.sign_in()
    company.grant(denying("aws:username", "ann"), "sales")
    company.map("sales", "team=*")
    assert [may(company.by(issued), path) for path in ("design/k", "design/secret/k", "sales/k")] == [
        True,
        False,
        False,
    ]
    company.sign_in(team=[])
    assert [may(company.by(issued), path) for path in ("design/secret/k", "sales/k")] == [True, False]


@pytest.mark.parametrize(
    ("verified", "optional", "counts"),
    [
        (True, (), True),
        ("true", (), True),
        (False, (), False),
        ("false", ("email_verified", "email"), False),
        (None, ("email_verified",), True),
    ],
)
def test_only_a_verified_address_counts(company, verified, optional, counts):
    company.set_rules(optional_claims=optional)
    company.map("sales", "email=carl@example.com")
    company.set_role(inline={"own": allow(Condition={"StringEquals": {"jwt:email": "carl@example.com"}})})
    for role in (ACCOUNT, ROLE_ARN):
        issued = company.sign_in(role, email="carl@example.com", email_verified=verified)
        assert may(company.by(issued), "sales/k") is counts


def test_address_without_a_verification_is_refused_by_name(company):
    company.map("sales", "email=carl@example.com")
    with pytest.raises(S3Error, match="lacks the claim email_verified"):
        company.sign_in(email="carl@example.com")


def test_entra_id_identifies_people_by_oid():
    assert DEFAULT_RULES.subject_claim_at("login.microsoftonline.com/tenant/v2.0") == "oid"
    assert DEFAULT_RULES.subject_claim_at("login.microsoftonline.com.example/tenant") == "sub"


def test_person_has_one_user_in_all_clients(company):
    company.set_rules(subject_claim="oid")
    first = company.sign_in(sub="in-app", oid="dora")
    state = company.now
    assert company.sign_in(sub="in-cli", oid="dora", aud="cli").arn == first.arn
    assert company.now is state
    assert company.sign_in(sub="other", oid="eve").arn != first.arn
    assert refused(lambda: company.sign_in(ROLE_ARN, sub="in-cli")) == "InvalidIdentityToken"
    company.now = StateCodec().decode(StateCodec().encode(company.now))
    assert company.sign_in(sub="in-cli", oid="dora").arn == first.arn


def test_existing_users_keep_their_identity_and_one_that_is_disabled_stops_all(company):
    sessions = [company.sign_in(sub=sub, oid="dora") for sub in ("in-app", "in-cli")]
    key = company.keys(company.by(sessions[1])).create("rclone", 30).access_key
    role = company.sign_in(ROLE_ARN, sub="third", oid="dora")
    company.iam.set_disabled(Holder("team", "ann"), True)
    company.set_rules(subject_claim="oid")
    assert {refused(company.by, each) for each in (*sessions, role)} == {"InvalidToken"}
    assert company.callers.lookup(key).secret is None
    for target in (ACCOUNT, ROLE_ARN):
        assert refused(lambda: company.sign_in(target, sub="third", oid="dora")) == "AccessDenied"  # noqa: B023
    company.iam.set_disabled(Holder("team", "ann"), False)
    assert [company.sign_in(sub=sub, oid="dora").arn for sub in ("in-app", "in-cli")] == [each.arn for each in sessions]
    assert sessions[0].arn != sessions[1].arn


def test_user_created_with_the_subject_claim_stops_role_sessions_of_all_clients(company):
    company.set_rules(subject_claim="oid")
    sessions = [company.sign_in(ROLE_ARN, sub=sub, oid="dora") for sub in ("in-app", "in-cli")]
    company.iam.create(Who("team", "user", "dora"), EntityFields(provider=company.issuer.name, subject="dora"))
    assert company.sign_in(sub="in-app", oid="dora").arn.endswith("user/dora")
    company.iam.set_disabled(Holder("team", "dora"), True)
    assert {refused(company.by, each) for each in sessions} == {"InvalidToken"}


def test_pairwise_subjects_with_several_clients_cause_a_warning(company):
    company.issuer.configuration = {"subject_types_supported": ["pairwise"]}
    test = SignInTest(company, None, (), lambda: company.issuers, "", company.names)
    assert "--subject-claim" in test.of_issuer(company.now.accounts["team"], company.issuer.url).warning
    company.set_rules(subject_claim="oid")
    assert test.of_issuer(company.now.accounts["team"], company.issuer.url).warning == ""


def test_userinfo_adds_claims_only_about_the_same_person(company):
    company.issuer.info = {"sub": "id-1", "groups": ["sales"], "preferred_username": "other"}
    assert refused(lambda: company.sign_in(groups=None, access="access")) == "AccessDenied"
    company.set_rules(userinfo=True)
    issued = company.sign_in(groups=None, access="access")
    assert issued.arn.endswith("/ann")
    assert may(company.by(issued), "sales/k")
    state = company.now
    assert refused(lambda: company.sign_in(groups=None)) == "AccessDenied"
    assert refused(lambda: company.sign_in(access="expired")) == "IDPCommunicationError"
    assert refused(lambda: company.sign_in(access="access", sub="id-2")) == "InvalidIdentityToken"
    assert refused(lambda: company.sign_in(access="access", at_hash="of another")) == "InvalidIdentityToken"
    assert company.now is state


@pytest.mark.parametrize(
    "rules",
    [
        {"subject_claim": "jti"},
        {"optional_claims": ("two words",)},
        {"login_scopes": "openid,groups"},
        {"login_client_id": "unknown"},
        {"login_client_secret": "secret"},
    ],
)
def test_unusable_rules_are_refused(company, rules):
    assert refused(lambda: company.set_rules(**rules)) == "InvalidInput"


def test_cluster_with_older_nodes_stores_no_rules(company):
    company.now = replace(company.now, cluster_id="c" * 32, formats=7)
    assert refused(lambda: company.set_rules(userinfo=True)) == "UpgradeInProgress"
    company.set_rules()
