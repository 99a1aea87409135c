"""An in-memory control state whose people sign in at a test issuer."""

import time

from app.adapters.identity_providers import IssuerHttpClient, OidcIssuers
from app.core.cluster import Who, apply
from app.core.cluster.people import SignInRules
from app.services.auth.authorization import AuthorizationRequest, evaluate
from app.services.context import ANONYMOUS_CALLER
from app.services.iam.iam import EntityFields, Iam
from app.services.iam.identity_import import Sealing
from app.services.iam.own_keys import OwnKeys
from app.services.iam.sts import SessionOptions
from app.services.iam.token_identity import Tokens
from app.services.iam.web_login import WebIdentityLogin
from tests.support.identity.identities import TEAM, Identities, allow, text, trust

ACCOUNT = f"arn:aws:iam::{TEAM}:root"


class Company(Identities):
    def __init__(self, issuer):
        super().__init__()
        self.issuer, self.iam = issuer, Iam(self.commands)
        self.sealing = Sealing(self.sealer.seal, self.sealer.unseal)
        self.issuers = OidcIssuers(IssuerHttpClient(own_machine=True).get, time.monotonic, time.time, plain_http=True)
        self.login = WebIdentityLogin(self.users, self.issuing, lambda: self.issuers, "policy")
        self.add_provider(issuer.name, "app", "cli")
        self.set_role(trust=trust({"Federated": f"arn:aws:iam::{TEAM}:oidc-provider/{issuer.name}"}, "sts:*"))
        for name in ("design", "sales"):
            self.iam.create(Who("team", "group", name), EntityFields(external=(f"{issuer.name}:groups={name}",)))
            self.grant(allow("s3:*", f"arn:aws:s3:::{name}/*"), name, "bucket")

    def submit(self, command):
        self.now, outcome = apply(self.now, command)
        return outcome

    def grant(self, policy, group="design", name="more"):
        self.iam.put_inline(Who("team", "group", group), name, policy)

    def sign_in(self, role=ACCOUNT, options=None, fallbacks=(), access="", **claims):
        token = self.issuer.token(**{"sub": "id-1", "preferred_username": "ann", "groups": ["design"], **claims})
        call = self.call_of(ANONYMOUS_CALLER)
        return self.login.sign_in(call, role, Tokens(token, access), options or SessionOptions(), fallbacks).issued

    def set_rules(self, **rules):
        who = Who("team", "oidc-provider", self.issuer.name)
        self.iam.change_provider(who, ("app", "cli"), (), SignInRules(**rules))

    def map(self, group, rule):
        self.iam.change_external_members(Who("team", "group", group), [f"{self.issuer.name}:{rule}"], [])

    def keys(self, call):
        return OwnKeys(self.commands, self.sealing, call)


def may(call, path, action="s3:GetObject", account=TEAM):
    return evaluate(call, AuthorizationRequest(action, f"arn:aws:s3:::{path}", account)).allowed


def denying(key, value):
    condition = {"ForAnyValue:StringEquals": {key: value}}
    return text(
        {"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::design/secret/*", "Condition": condition}
    )
