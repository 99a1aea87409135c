"""Tokens of OIDC issuers: which are believed, what is asked of issuers, and what roles their bearers get."""

import json
import threading
import time
from base64 import urlsafe_b64encode

import jwt
import pytest

from app.adapters.identity_providers import IssuerHttpClient, OidcIssuers
from app.core import limits
from app.core.errors import CommandRefused, S3Error, Unavailable
from app.ports.identity import IdentityRefused
from app.services.context import ANONYMOUS_CALLER
from app.services.iam.sts import SessionOptions
from app.services.iam.token_identity import Tokens
from app.services.iam.web_login import WebIdentityLogin
from tests.support.identity.identities import ROLE_ARN, TEAM, Identities, allow, trust
from tests.support.identity.oidc_issuer import PATH, Issuer, ec_key, edwards_key, public, rsa_key


class Clock:
    def __init__(self):
        self.passed = 0.0

    def __call__(self):
        return self.passed


@pytest.fixture
def issuer():
    with Issuer() as made:
        yield made


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def issuers(clock):
    return OidcIssuers(IssuerHttpClient(own_machine=True).get, clock, time.time, plain_http=True)


def verified_claims(issuers, token, *audiences):
    return issuers.claims(token, issuers.issuer_of(token), audiences or ("app",))


def code(issuers, token, *audiences):
    with pytest.raises(IdentityRefused) as caught:
        verified_claims(issuers, token, *audiences)
    return caught.value.code


# --- tokens


@pytest.mark.parametrize("algorithm", ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"])
def test_an_rsa_signature_of_the_issuer_is_believed(issuer, issuers, algorithm):
    assert verified_claims(issuers, issuer.token(algorithm=algorithm))["sub"] == "ann"


@pytest.mark.parametrize(("algorithm", "curve"), [("ES256", "P-256"), ("ES384", "P-384"), ("ES512", "P-521")])
def test_an_elliptic_signature_of_the_issuer_is_believed(issuer, issuers, algorithm, curve):
    issuer.keys = [public(ec_key(curve), "ec")]
    assert verified_claims(issuers, issuer.token(ec_key(curve), algorithm, "ec"))["sub"] == "ann"


@pytest.mark.parametrize("curve", ["Ed25519", "Ed448"])
def test_an_edwards_signature_of_the_issuer_is_believed(issuer, issuers, curve):
    issuer.keys = [public(edwards_key(curve), "ed")]
    assert verified_claims(issuers, issuer.token(edwards_key(curve), "EdDSA", "ed"))["sub"] == "ann"


def test_keys_without_id_are_distinguished_by_type(issuer, issuers):
    keys = {"RS256": rsa_key(), "ES256": ec_key(), "ES512": ec_key("P-521"), "EdDSA": edwards_key()}
    issuer.keys = [{**public(key, ""), "kid": None} for key in keys.values()]
    for algorithm, key in keys.items():
        assert verified_claims(issuers, issuer.token(key, algorithm, ""))["sub"] == "ann"


@pytest.mark.parametrize("algorithm", [["RS256"], {"a": 1}, 5, None])
def test_an_algorithm_that_is_no_text_is_refused(issuer, issuers, algorithm):
    head, claims, signature = issuer.token().split(".")
    head = urlsafe_b64encode(json.dumps({"alg": algorithm, "kid": "one"}).encode()).decode().rstrip("=")
    with pytest.raises(IdentityRefused):
        verified_claims(issuers, f"{head}.{claims}.{signature}")


def test_a_token_without_or_with_a_shared_secret_is_refused(issuer, issuers):
    assert code(issuers, jwt.encode(issuer.claims(), "", "none", headers={"kid": "one"})) == "InvalidIdentityToken"
    issuer.keys = [{"kty": "oct", "kid": "one", "k": "c2VjcmV0"}, public(rsa_key(), "two")]
    shared = jwt.encode(issuer.claims(), "s" * 64, "HS256", headers={"kid": "one"})
    assert code(issuers, shared) == "InvalidIdentityToken"


def test_the_public_key_is_no_shared_secret(issuer, issuers):
    """The confusion of RS256 and HS256: signed with what everybody knows."""
    secret = issuer.keys[0]["n"]
    assert code(issuers, jwt.encode(issuer.claims(), secret, "HS256", headers={"kid": "one"})) == "InvalidIdentityToken"


def test_a_key_of_another_kind_or_use_is_not_taken(issuer, issuers):
    for key in (public(ec_key(), "one"), public(rsa_key(), "one", use="enc"), public(rsa_key(), "one", alg="PS256")):
        issuer.keys = [key]
        again = OidcIssuers(IssuerHttpClient(own_machine=True).get, Clock(), time.time, plain_http=True)
        assert code(again, issuer.token()) == "InvalidIdentityToken"


def test_a_short_key_is_refused(issuer, issuers):
    issuer.keys = [public(rsa_key(0, 1024), "one")]
    with pytest.warns(jwt.warnings.InsecureKeyLengthWarning):
        token = issuer.token(rsa_key(0, 1024))
    assert code(issuers, token) == "InvalidIdentityToken"


WRONG = {
    "another key": {"key": rsa_key(1)},
    "another audience": {"aud": "other"},
    "no audience": {"aud": None},
    "azp before aud": {"azp": "other"},
    "no subject": {"sub": None},
    "an empty subject": {"sub": ""},
    "no expiry": {"exp": None},
    "no issue": {"iat": None},
    "issued later": {"iat": int(time.time()) + 3_600},
    "not yet": {"nbf": int(time.time()) + 3_600},
}


@pytest.mark.parametrize("wrong", WRONG)
def test_a_token_is_refused_for(issuer, issuers, wrong):
    assert code(issuers, issuer.token(**WRONG[wrong])) == "InvalidIdentityToken"


def test_expired_token_is_reported_as_expired(issuer, issuers):
    assert code(issuers, issuer.token(exp=int(time.time()) - 61)) == "ExpiredTokenException"


def test_any_listed_audience_is_accepted_and_azp_takes_precedence(issuer, issuers):
    assert verified_claims(issuers, issuer.token(aud=["x", "app"]))
    assert verified_claims(issuers, issuer.token(aud="account", azp="app"))
    assert code(issuers, issuer.token(), "none") == "InvalidIdentityToken"
    with pytest.raises(IdentityRefused):
        issuers.claims(issuer.token(), issuer.url, ())


@pytest.mark.parametrize("token", ["", "a", "a.b.c", "é.é.é", "." * 3, "x" * (limits.OIDC_TOKEN_CHARS_MAX + 1)])
def test_invalid_token_is_rejected(issuers, token):
    with pytest.raises(IdentityRefused):
        issuers.issuer_of(token)


@pytest.mark.parametrize("name", ["http://x", "file:///etc/passwd", "x", "", None])
def test_an_issuer_is_named_by_an_https_url(issuer, name):
    strict = OidcIssuers(IssuerHttpClient().get, Clock(), time.time)
    with pytest.raises(IdentityRefused):
        strict.issuer_of(issuer.token(iss=name))


# --- asking the issuer


def test_keys_are_fetched_once_and_refreshed_later(issuer, issuers, clock):
    for _ in range(3):
        verified_claims(issuers, issuer.token())
    assert issuer.asked == [f"{PATH}/.well-known/openid-configuration", f"{PATH}/certs"]
    clock.passed = limits.OIDC_KEYS_SECONDS
    verified_claims(issuers, issuer.token())
    assert len(issuer.asked) == 4


def test_unknown_key_triggers_rate_limited_fetch(issuer, issuers, clock):
    verified_claims(issuers, issuer.token())
    issuer.keys = [public(rsa_key(1), "two")]
    fresh = issuer.token(rsa_key(1), key_id="two")
    for _ in range(5):
        assert code(issuers, fresh) == "InvalidIdentityToken"
    assert len(issuer.asked) == 2
    clock.passed = limits.OIDC_REFRESH_SECONDS_MIN
    assert verified_claims(issuers, fresh)
    assert len(issuer.asked) == 4


def test_unreachable_issuer_is_not_queried_for_every_request(issuer, issuers, clock):
    issuer.documents[f"{PATH}/.well-known/openid-configuration"] = (500, {}, b"")
    for _ in range(5):
        assert code(issuers, issuer.token()) == "IDPCommunicationError"
    assert len(issuer.asked) == 1
    issuer.documents.clear()
    clock.passed = limits.OIDC_RETRY_SECONDS
    assert verified_claims(issuers, issuer.token())


def test_an_issuer_that_hangs_keeps_no_other_s_people_waiting(issuer, clock):
    silent, asked = threading.Event(), []

    def fetch(url):
        if "silent" in url:
            asked.append(url)
            silent.wait()
            raise Unavailable("at last")
        return IssuerHttpClient(own_machine=True).get(url)

    issuers = OidcIssuers(fetch, clock, time.time, plain_http=True)
    outcomes = []
    token = issuer.token(iss="http://silent")
    people = [
        threading.Thread(target=lambda: outcomes.append(code(issuers, token)))
        for _ in range(limits.OIDC_WAITING_MAX + 4)
    ]
    for one in people:
        one.start()
    while len(outcomes) < 4:  # a caller is rejected immediately if too many are waiting
        time.sleep(0.001)
    assert verified_claims(issuers, issuer.token())
    silent.set()
    for one in people:
        one.join()
    assert outcomes == ["IDPCommunicationError"] * len(people)
    assert len(asked) == 1


def test_cached_keys_stay_valid_while_issuer_is_unreachable(issuer, issuers, clock):
    verified_claims(issuers, issuer.token())
    issuer.documents[f"{PATH}/certs"] = (503, {}, b"")
    clock.passed = limits.OIDC_KEYS_SECONDS
    assert verified_claims(issuers, issuer.token())


@pytest.mark.parametrize(
    ("status", "headers", "body"),
    [
        (302, {"Location": "/elsewhere"}, b""),
        (200, {}, b"no json"),
        (200, {}, b"[]"),
        (200, {}, b"[" * 100_000),
        (200, {}, b'{"issuer": "https://another.example", "jwks_uri": "https://another.example/certs"}'),
        (200, {}, b" " * (limits.OIDC_DOCUMENT_BYTES_MAX + 1)),
    ],
)
def test_invalid_issuer_response_is_rejected(issuer, issuers, status, headers, body):
    issuer.documents[f"{PATH}/.well-known/openid-configuration"] = (status, headers, body)
    assert code(issuers, issuer.token()) == "IDPCommunicationError"
    assert len(issuer.asked) == 1


def test_keys_are_fetched_over_https(issuer):
    response = {"issuer": issuer.url.replace("http", "https"), "jwks_uri": f"{issuer.url}/certs"}
    strict = OidcIssuers(lambda url: json.dumps(response).encode(), Clock(), time.time)
    assert code(strict, issuer.token(iss=response["issuer"])) == "IDPCommunicationError"


@pytest.mark.parametrize(
    "url",
    [
        "http://127.0.0.1:9/x",
        "https://127.0.0.1:9/x",
        "https://[::1]:9/x",
        "https://[::ffff:127.0.0.1]:9/x",
        "https://169.254.169.254/latest/meta-data",
        "https://0.0.0.0/x",
        "https://user@127.0.0.1/x",
        "file:///etc/passwd",
        "https://",
        "https://127.0.0.1:x/",
    ],
)
def test_the_machine_s_own_services_are_not_asked(url):
    with pytest.raises(Unavailable):
        IssuerHttpClient().get(url)


# --- roles


@pytest.fixture
def env(issuer):
    made = Identities()
    made.add_provider(issuer.name, "app")
    made.provider_arn = f"arn:aws:iam::{TEAM}:oidc-provider/{issuer.name}"
    condition = {"StringEquals": {f"{issuer.name}:aud": "app", f"{issuer.name}:sub": "ann"}}
    action = ["sts:AssumeRoleWithWebIdentity", "sts:TagSession", "sts:SetSourceIdentity"]
    made.set_role(trust=trust({"Federated": made.provider_arn}, action, Condition=condition))
    return made


def login(env, issuers, token, name="ann", **wanted):
    logins = WebIdentityLogin(env.users, env.issuing, lambda: issuers)
    return logins.sign_in(env.call_of(ANONYMOUS_CALLER), ROLE_ARN, Tokens(token), SessionOptions(name, **wanted))


def refused(env, issuers, token, **wanted):
    with pytest.raises((S3Error, CommandRefused)) as caught:
        login(env, issuers, token, **wanted)
    return caught.value.code


def test_the_bearer_of_a_token_gets_the_role_that_trusts_its_issuer(env, issuer, issuers):
    found = login(env, issuers, issuer.token())
    assert (found.subject, found.audience, found.provider) == ("ann", "app", issuer.url)
    who = env.by(found.issued).caller.identity
    assert who.arn == f"arn:aws:sts::{TEAM}:assumed-role/reader/ann"
    assert who.keys["aws:federatedprovider"] == (env.provider_arn,)
    assert who.keys[f"{issuer.name}:sub"] == ("ann",)


def test_issuer_with_trailing_slash_matches_its_provider(issuer, issuers):
    found = {"issuer": f"{issuer.url}/", "jwks_uri": f"{issuer.url}/certs"}
    issuer.documents[f"{PATH}/.well-known/openid-configuration"] = (200, {}, json.dumps(found).encode())
    for name in (f"{issuer.name}/", issuer.name):
        made = Identities()
        made.add_provider(name, "app")
        provider_arn = f"arn:aws:iam::{TEAM}:oidc-provider/{name}"
        condition = {"StringEquals": {f"{name}:aud": "app"}}
        made.set_role(trust=trust({"Federated": provider_arn}, "sts:AssumeRoleWithWebIdentity", Condition=condition))
        assert login(made, issuers, issuer.token(iss=f"{issuer.url}/")).issued


def test_an_issuer_may_say_how_long_a_session_lasts_at_most(env, issuer, issuers):
    claim = "https://aws.amazon.com/session_duration"
    env.set_role(session_seconds_max=43_200)
    for claimed, asked, lasts in ((900, None, 900), ("7200", None, 3_600), (7_200, 43_200, 7_200), (43_200, 900, 900)):
        session = login(env, issuers, issuer.token(**{claim: claimed}), seconds=asked).issued.session
        assert session.expires_ms - session.issued_ms == lasts * 1000
    for wrong in (899, 43_201, 900.5, "x", True, [900], "-900"):
        assert refused(env, issuers, issuer.token(**{claim: wrong})) == "InvalidIdentityToken"


def test_an_issuer_may_name_the_session(env, issuer, issuers):
    token = issuer.token(**{"https://aws.amazon.com/role_session_name": "ann"})
    for name in ("", "ann"):
        assert login(env, issuers, token, name=name).issued.session.name == "ann"
    assert refused(env, issuers, token, name="Ann") == "ValidationError"
    assert login(env, issuers, issuer.token(preferred_username="ben"), name="").issued.session.name == "ben"
    for wrong in ("a", "a b", 5, "x" * 65):
        token = issuer.token(**{"https://aws.amazon.com/role_session_name": wrong})
        assert refused(env, issuers, token, name="") == "InvalidIdentityToken"


def test_an_issuer_may_name_the_roles_of_its_people(env, issuer, issuers):
    claim = "https://aws.amazon.com/roles"
    assert refused(env, issuers, issuer.token(**{claim: [ROLE_ARN + "s"]})) == "InvalidIdentityToken"
    assert login(env, issuers, issuer.token(**{claim: [ROLE_ARN + "s", ROLE_ARN]}))
    named = {"Bool": {"sts:RoleAuthorizedByIdp": "true"}}
    env.set_role(trust=trust({"Federated": env.provider_arn}, "sts:AssumeRoleWithWebIdentity", Condition=named))
    assert refused(env, issuers, issuer.token()) == "AccessDenied"
    assert login(env, issuers, issuer.token(**{claim: ROLE_ARN}))


def test_conditions_on_claims_decide(env, issuer, issuers):
    assert refused(env, issuers, issuer.token(sub="eve")) == "AccessDenied"
    assert refused(env, issuers, issuer.token(aud="other")) == "InvalidIdentityToken"


@pytest.mark.parametrize(
    "principal", ["*", {"AWS": "*"}, {"AWS": TEAM}, {"Federated": "arn:aws:iam::1:oidc-provider/x"}]
)
def test_identity_not_named_in_trust_policy_is_denied(env, issuer, issuers, principal):
    env.set_role(trust=trust(principal, "sts:*"))
    assert refused(env, issuers, issuer.token()) == "AccessDenied"


def test_unknown_issuer_is_not_contacted(env, issuer, issuers):
    env.change(oidc_providers={})
    assert refused(env, issuers, issuer.token()) == "InvalidIdentityToken"
    assert issuer.asked == []


def test_a_session_dies_with_its_provider(env, issuer, issuers):
    issued = login(env, issuers, issuer.token()).issued
    assert env.by(issued)
    env.change(oidc_providers={})
    with pytest.raises(S3Error) as caught:
        env.by(issued)
    assert caught.value.code == "InvalidToken"


def test_a_token_may_bring_tags_and_a_source_identity(env, issuer, issuers):
    claim = {"principal_tags": {"team": ["red"]}, "transitive_tag_keys": ["team"]}
    more = {"https://aws.amazon.com/tags": claim, "https://aws.amazon.com/source_identity": "ann"}
    who = env.by(login(env, issuers, issuer.token(**more)).issued).caller.identity
    assert who.tags["team"] == "red"
    assert who.keys["aws:sourceidentity"] == ("ann",)


@pytest.mark.parametrize(
    "claim", ["x", {"principal_tags": []}, {"principal_tags": {"a": ["b", "c"]}}, {"principal_tags": {"a": 1}}]
)
def test_malformed_tags_of_a_token_are_refused(env, issuer, issuers, claim):
    assert refused(env, issuers, issuer.token(**{"https://aws.amazon.com/tags": claim})) == "InvalidIdentityToken"


def test_a_session_policy_narrows_here_too(env, issuer, issuers):
    issued = login(env, issuers, issuer.token(), policy=allow("s3:ListBucket")).issued
    assert [one.text for one in env.by(issued).caller.identity.session] == [allow("s3:ListBucket")]
