"""The lengths and characters IAM and STS take, at both sides of each bound, as AWS's API reference has them."""

import json

import pytest

from app.api.iam.sts import StsActions
from tests.support.identity.iam_actions import IamService
from tests.support.identity.identities import ROLE_ARN, allow, refused, trust, user_arn

AKS = f"eastus.oic.prod-aks.azure.com/{'a' * 36}/{'b' * 36}/"
ODD = "a_+=,.@-Z9"


@pytest.fixture
def env():
    return IamService()


def tag(key, value="v"):
    return {"Tags__member__1__Key": key, "Tags__member__1__Value": value}


ROLE = {"RoleName": "r", "AssumeRolePolicyDocument": trust("*")}
POLICY = {"PolicyName": "p", "PolicyDocument": allow()}
PROVIDER = "CreateOpenIDConnectProvider"
TAKEN = {
    "user": ("CreateUser", {"UserName": "u" * 64}),
    "user's characters": ("CreateUser", {"UserName": ODD}),
    "group": ("CreateGroup", {"GroupName": "g" * 128}),
    "role": ("CreateRole", {**ROLE, "RoleName": "r" * 64}),
    "policy": ("CreatePolicy", {**POLICY, "PolicyName": "p" * 128}),
    "path": ("CreateUser", {"UserName": "u", "Path": f"/{'!' * 510}/"}),
    "policy's path": ("CreatePolicy", {**POLICY, "Path": f"/{'a' * 509}b/"}),
    "tag": ("CreateUser", {"UserName": "u", **tag("é" * 128, "ü /" + "v" * 253)}),
    "role's description": ("CreateRole", {**ROLE, "Description": "ÿ" * 1000}),
    "policy's description": ("CreatePolicy", {**POLICY, "Description": "語" * 1000}),
    "policy of many blanks": ("CreatePolicy", {**POLICY, "PolicyDocument": allow() + " " * (131_072 - len(allow()))}),
    "issuer": (PROVIDER, {"Url": f"https://{AKS}"}),
    "issuer of 255": (PROVIDER, {"Url": f"https://x.example/{'p' * 237}"}),
    "issuer in capitals": (PROVIDER, {"Url": "https://Login.example"}),
    "client id": (PROVIDER, {"Url": "https://x.example", "ClientIDList__member__1": "my app/" + "c" * 248}),
    "thumbprint": (PROVIDER, {"Url": "https://x.example", "ThumbprintList__member__1": "F" * 40}),
}
REFUSED = {
    "user": ("CreateUser", {"UserName": "u" * 65}),
    "user's characters": ("CreateUser", {"UserName": "ü"}),
    "group": ("CreateGroup", {"GroupName": "g" * 129}),
    "role": ("CreateRole", {**ROLE, "RoleName": "r" * 65}),
    "policy": ("CreatePolicy", {**POLICY, "PolicyName": "p" * 129}),
    "path": ("CreateUser", {"UserName": "u", "Path": f"/{'!' * 511}/"}),
    "path without an end": ("CreateUser", {"UserName": "u", "Path": "/x"}),
    "policy's path": ("CreatePolicy", {**POLICY, "Path": "/a!/"}),
    "tag's key": ("CreateUser", {"UserName": "u", **tag("k" * 129)}),
    "tag's value": ("CreateUser", {"UserName": "u", **tag("k", "v" * 257)}),
    "tag's tab": ("CreateUser", {"UserName": "u", **tag("k\t")}),
    "tag of the system": ("CreateUser", {"UserName": "u", **tag("AWS:x")}),
    "value of the system": ("CreateUser", {"UserName": "u", **tag("k", "aws:x")}),
    "tags": ("TagUser", {"UserName": "mia", **{f"Tags__member__{n}__Key": f"k{n}" for n in range(1, 52)}}),
    "tag keys": ("UntagUser", {"UserName": "mia", **{f"TagKeys__member__{n}": f"k{n}" for n in range(1, 52)}}),
    "role's description": ("CreateRole", {**ROLE, "Description": "語"}),
    "policy's description": ("CreatePolicy", {**POLICY, "Description": "x" * 1001}),
    "issuer of 256": (PROVIDER, {"Url": f"https://x.example/{'p' * 238}"}),
    "issuer with a query": (PROVIDER, {"Url": "https://x.example/a?b=c"}),
    "client id": (PROVIDER, {"Url": "https://x.example", "ClientIDList__member__1": "c" * 256}),
    "thumbprint": (PROVIDER, {"Url": "https://x.example", "ThumbprintList__member__1": "F" * 41}),
}


@pytest.mark.parametrize("what", TAKEN)
def test_valid_iam_names_are_accepted(env, what):
    action, form = TAKEN[what]
    env.ask(action, **form)


@pytest.mark.parametrize("what", REFUSED)
def test_invalid_iam_names_are_rejected(env, what):
    action, form = REFUSED[what]
    assert env.refused(action, **form) == "ValidationError"


def test_a_policy_s_blanks_are_free_and_not_kept_without_end(env):
    env.ask("PutUserPolicy", UserName="mia", PolicyName="p", PolicyDocument="\n" * 100_000 + allow("s3:GetObject"))
    kept = env.now.accounts["team"].users["mia"].inline["p"]
    assert len(kept) < 200
    assert json.loads(kept) == json.loads(allow("s3:GetObject"))


def test_tags_of_earlier_release_do_not_block_new_tags(env):
    env.set_user("mia", tags={"aws:x": "old", "a\tb": "c"})
    env.ask("TagUser", UserName="mia", **tag("new"))
    assert len(env.now.accounts["team"].users["mia"].tags) == 3


SESSIONS = [
    ("RoleSessionName", ODD, "s" * 64, ["s", "s" * 65, "ü" * 2, "a b"]),
    ("ExternalId", "a_+=,.@:/-", "x" * 1224, ["x", "x" * 1225, "é" * 2]),
    ("SourceIdentity", ODD, "i" * 256, ["i", "i" * 257, "a:b"]),
    ("Policy", allow(), allow() + " " * (2048 - len(allow())), [allow() + " " * (2049 - len(allow()))]),
    ("DurationSeconds", "900", "3600", ["899", "3601", "x"]),
]


@pytest.mark.parametrize(("parameter", "odd", "longest", "wrong"), SESSIONS)
def test_sts_takes_of_a_role_s_session(env, parameter, odd, longest, wrong):
    env.set_role(trust=trust({"AWS": user_arn("mia")}, "sts:*"))
    ask, call = StsActions(env.sessions, None, None).service().actions["AssumeRole"], env.call("AKIAMIA")
    form = {"RoleArn": ROLE_ARN, "RoleSessionName": "now"}
    for value in (odd, longest):
        assert ask(call, {**form, parameter: value})["Credentials"]
    for value in wrong:
        assert refused(ask, call, {**form, parameter: value}) == "ValidationError"
