"""IAM's actions: their effects, their permissions, and the prevention of privilege escalation."""

import pytest

from app.core import limits
from app.core.cluster import Group
from app.core.errors import CommandRefused, S3Error
from app.core.policy.document import Principal
from app.services.iam.sts import SessionOptions
from tests.support.identity.iam_actions import IamService
from tests.support.identity.identities import OTHER, TEAM, allow, assumed, text, user_arn

READ_ONLY = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"


@pytest.fixture
def env():
    return IamService()


def test_a_user_is_made_found_without_case_renamed_and_deleted(env):
    made = env.ask("CreateUser", UserName="Ann", Path="/x/", Tags__member__1__Key="a", Tags__member__1__Value="b")
    assert made["User"]["Arn"] == f"arn:aws:iam::{TEAM}:user/x/Ann"
    assert made["User"]["Tags"] == [{"Key": "a", "Value": "b"}]
    assert env.ask("GetUser", UserName="ann") == made
    assert env.refused("CreateUser", UserName="ANN") == "EntityAlreadyExists"
    env.ask("UpdateUser", UserName="ann", NewUserName="bea", NewPath="/y/")
    assert env.ask("GetUser", UserName="bea")["User"]["UserId"] == made["User"]["UserId"]
    env.ask("DeleteUser", UserName="bea")
    assert env.refused("GetUser", UserName="bea") == "NoSuchEntity"


def test_omitted_user_name_defaults_to_caller(env):
    assert env.ask("GetUser")["User"]["Arn"] == f"arn:aws:iam::{TEAM}:root"
    assert env.ask("GetUser", "AKIAMIA")["User"]["UserName"] == "mia"
    keys = env.ask("ListAccessKeys", "AKIAMIA")["AccessKeyMetadata"]
    assert [one["AccessKeyId"] for one in keys] == ["AKIAMIA"]
    made = env.ask("CreateAccessKey")["AccessKey"]
    assert env.call(made["AccessKeyId"]).caller.identity.kind == "root"


def test_keys_of_root_are_roots_alone(env):
    """A user who may do everything names root by no name; without a name it has its own keys."""
    before = env.now.accounts["team"].keys
    made = env.ask("CreateAccessKey", "AKIAMIA")["AccessKey"]
    assert made["UserName"] == "mia"
    assert env.refused("CreateAccessKey", "AKIAMIA", UserName="root") == "NoSuchEntity"
    assert env.refused("DeleteAccessKey", "AKIAMIA", AccessKeyId="AKIATEAM") == "NoSuchEntity"
    role = env.by(assumed(env))
    with pytest.raises(CommandRefused, match="non-User"):
        env.asked("CreateAccessKey", role)
    assert env.now.accounts["team"].keys == before


def test_user_without_policy_is_denied_and_learns_nothing(env):
    assert env.denied("CreateUser", "AKIATOM", UserName="x")
    assert env.denied("GetUser", "AKIATOM", UserName="mia")
    assert env.denied("GetUser", "AKIATOM", UserName="nobody")
    assert env.denied("CreateAccessKey", "AKIATOM")
    assert env.denied("PutUserPolicy", "AKIATOM", UserName="tom", PolicyName="p", PolicyDocument=allow())
    assert env.denied("AttachUserPolicy", "AKIATOM", UserName="tom", PolicyArn=READ_ONLY)
    assert env.denied("AddUserToGroup", "AKIATOM", UserName="tom", GroupName="g")


def test_last_key_use_is_reported_if_known(env):
    document = env.ask("GetAccessKeyLastUsed", AccessKeyId="AKIAMIA")
    assert (document["UserName"], document["AccessKeyLastUsed"]["LastUsedDate"]) == ("mia", "1970-01-01T00:00:05.000Z")
    assert "LastUsedDate" not in env.ask("GetAccessKeyLastUsed", AccessKeyId="AKIATOM")["AccessKeyLastUsed"]


def test_caller_cannot_act_on_another_account(env):
    assert env.refused("GetUser", "AKIAOTHER", UserName="mia") == "NoSuchEntity"
    assert env.refused("DeleteAccessKey", "AKIAOTHER", AccessKeyId="AKIAMIA") == "NoSuchEntity"
    assert env.refused("GetAccessKeyLastUsed", "AKIAOTHER", AccessKeyId="AKIAMIA") == "NoSuchEntity"
    env.ask("CreatePolicy", PolicyName="p", PolicyDocument=allow())
    theirs = f"arn:aws:iam::{TEAM}:policy/p"
    assert env.refused("GetPolicy", "AKIAOTHER", PolicyArn=theirs) == "NoSuchEntity"
    assert env.refused("AttachUserPolicy", "AKIAOTHER", UserName="zoe", PolicyArn=theirs) == "NoSuchEntity"
    assert env.ask("ListUsers", "AKIAOTHER")["Users"][0]["Arn"] == user_arn("zoe", OTHER)


def test_the_operators_root_acts_by_iam_in_its_own_account_only(env):
    assert env.ask("ListUsers", "AKIAROOT")["Users"] == []
    assert env.refused("GetUser", "AKIAROOT", UserName="mia") == "NoSuchEntity"


def test_session_policy_restricts_administration(env):
    """CVE-2025-62506: what a restricted session makes is restricted as it is."""
    narrow = assumed(env, policy=allow("s3:*"))
    assert env.denied_call("CreateAccessKey", env.by(narrow), UserName="mia")
    assert env.denied_call("CreateUser", env.by(narrow), UserName="x")
    assert env.asked("ListUsers", env.by(assumed(env)))["IsTruncated"] is False


def test_sessions_made_for_the_asking_administer_nothing(env):
    own = env.by(env.sessions.session_token(env.call("AKIAMIA"), None))
    theirs = env.by(env.sessions.federation_token(env.call("AKIAMIA"), SessionOptions(name="bob", policy=allow())))
    for call in (own, theirs):
        assert env.denied_call("CreateAccessKey", call, UserName="mia")
        assert env.denied_call("ListUsers", call)


def test_boundary_limits_self_granted_permissions(env):
    env.ask("CreatePolicy", PolicyName="edge", PolicyDocument=allow(["s3:*", "iam:PutUserPolicy"]))
    edge = f"arn:aws:iam::{TEAM}:policy/edge"
    env.ask("PutUserPermissionsBoundary", UserName="mia", PermissionsBoundary=edge)
    env.ask("PutUserPolicy", "AKIAMIA", UserName="mia", PolicyName="more", PolicyDocument=allow())
    assert env.denied("DeleteUserPermissionsBoundary", "AKIAMIA", UserName="mia")
    assert env.denied("CreateUser", "AKIAMIA", UserName="x")
    assert env.refused("DeletePolicy", PolicyArn=edge) == "DeleteConflict"


def test_delegated_admin_creates_users_only_with_required_boundary(env):
    env.ask("CreatePolicy", PolicyName="edge", PolicyDocument=allow("s3:*"))
    edge = f"arn:aws:iam::{TEAM}:policy/edge"
    bounded = {"StringEquals": {"iam:PermissionsBoundary": edge}}
    env.set_user("tom", inline={"a": allow(["iam:CreateUser", "iam:PutUserPolicy"], Condition=bounded)})
    assert env.denied("CreateUser", "AKIATOM", UserName="x")
    assert env.denied("CreateUser", "AKIATOM", UserName="x", PermissionsBoundary=READ_ONLY)
    env.ask("CreateUser", "AKIATOM", UserName="x", PermissionsBoundary=edge)
    env.ask("PutUserPolicy", "AKIATOM", UserName="x", PolicyName="p", PolicyDocument=allow())
    assert env.denied("PutUserPolicy", "AKIATOM", UserName="mia", PolicyName="p", PolicyDocument=allow())


def test_conditions_ask_for_tags_and_for_the_policy_attached(env):
    only = {"ArnEquals": {"iam:PolicyARN": READ_ONLY}}
    tagged = {"StringEquals": {"iam:ResourceTag/team": "red"}}
    env.set_user(
        "tom",
        inline={
            "a": text(
                {"Effect": "Allow", "Action": "iam:AttachUserPolicy", "Resource": "*", "Condition": only},
                {"Effect": "Allow", "Action": "iam:DeleteUser", "Resource": "*", "Condition": tagged},
                {"Effect": "Allow", "Action": ["iam:CreateUser", "iam:TagUser"], "Resource": "*"},
                {
                    "Effect": "Deny",
                    "Action": "iam:CreateUser",
                    "Resource": "*",
                    "Condition": {"StringEquals": {"aws:RequestTag/team": "red"}},
                },
            )
        },
    )
    env.ask("AttachUserPolicy", "AKIATOM", UserName="tom", PolicyArn=READ_ONLY)
    full = "arn:aws:iam::aws:policy/AdministratorAccess"
    assert env.denied("AttachUserPolicy", "AKIATOM", UserName="tom", PolicyArn=full)
    env.ask("CreateUser", UserName="red", Tags__member__1__Key="Team", Tags__member__1__Value="red")
    env.ask("DeleteUser", "AKIATOM", UserName="red")
    assert env.denied("DeleteUser", "AKIATOM", UserName="mia")
    for spelling in ("team", "TEAM"):
        tags = {"Tags__member__1__Key": spelling, "Tags__member__1__Value": "red"}
        assert env.denied("CreateUser", "AKIATOM", UserName="y", **tags)


def test_moving_user_requires_permission_on_new_path(env):
    env.set_user("tom", inline={"a": allow("iam:*", f"arn:aws:iam::{TEAM}:user/mine/*")})
    env.ask("CreateUser", "AKIATOM", UserName="x", Path="/mine/")
    assert env.denied("UpdateUser", "AKIATOM", UserName="x", NewPath="/yours/")
    assert env.denied("UpdateUser", "AKIATOM", UserName="mia", NewPath="/mine/")
    env.ask("UpdateUser", "AKIATOM", UserName="x", NewPath="/mine/too/")


def test_lists_have_pages(env):
    for name in ("b", "A", "c"):
        env.ask("CreateGroup", GroupName=name)
    seen, marker = [], {}
    for _ in range(3):
        page = env.ask("ListGroups", MaxItems="1", **marker)
        seen += [one["GroupName"] for one in page["Groups"]]
        marker = {"Marker": page["Marker"]} if page["IsTruncated"] else {}
    assert (seen, marker) == (["A", "b", "c"], {})
    assert env.refused("ListGroups", MaxItems="0") == "ValidationError"
    assert env.refused("ListGroups", MaxItems=str(limits.QUERY_ITEMS_MAX + 1)) == "ValidationError"
    assert env.refused("ListGroups", Marker="!") == "ValidationError"


def test_built_in_policies_are_listed_and_stay_as_they_are(env):
    listed = env.ask("ListPolicies", Scope="AWS")["Policies"]
    assert READ_ONLY in [one["Arn"] for one in listed]
    assert env.ask("ListPolicies", Scope="Local")["Policies"] == []
    with pytest.raises(S3Error, match="Built-in"):
        env.ask("DeletePolicy", PolicyArn=READ_ONLY)
    env.ask("AttachUserPolicy", UserName="tom", PolicyArn=READ_ONLY)
    only = env.ask("ListPolicies", OnlyAttached="true")["Policies"]
    assert [(one["Arn"], one["AttachmentCount"]) for one in only] == [(READ_ONLY, 1)]
    users = env.ask("ListEntitiesForPolicy", PolicyArn=READ_ONLY)["PolicyUsers"]
    assert [one["UserName"] for one in users] == ["tom"]


def test_malformed_parameters_are_rejected(env):
    assert env.refused("CreateUser") == "ValidationError"
    assert env.refused("CreateUser", UserName="a/b") == "ValidationError"
    assert env.refused("CreateUser", UserName="a", Path="x") == "ValidationError"
    assert env.refused("PutUserPolicy", UserName="mia", PolicyName="p", PolicyDocument="{") == "MalformedPolicyDocument"
    twice = {f"Tags__member__{n}__Key": key for n, key in ((1, "a"), (2, "A"))}
    assert env.refused("CreateUser", UserName="a", **twice) == "ValidationError"
    assert env.refused("UpdateAccessKey", AccessKeyId="AKIATEAM", Status="on") == "ValidationError"
    with pytest.raises(S3Error) as caught:
        env.ask("CreateLoginProfile", UserName="mia")
    assert caught.value.code == "NotImplemented"


def test_secret_is_returned_once_and_details_contain_all_other_fields(env):
    made = env.ask("CreateAccessKey", UserName="tom")["AccessKey"]
    env.ask("CreateGroup", GroupName="g")
    env.ask("AddUserToGroup", GroupName="g", UserName="TOM")
    assert isinstance(env.now.accounts["team"].groups["g"], Group)
    details = env.ask("GetAccountAuthorizationDetails")
    assert [one["GroupList"] for one in details["UserDetailList"]] == [[], ["g"]]
    assert made["SecretAccessKey"] not in str((details, env.ask("ListAccessKeys", UserName="tom")))
    assert env.ask("GetAccountSummary")["SummaryMap"]["Users"] == 2


def test_a_provider_of_identities_is_kept_by_its_url(env):
    form = {
        "Url": "https://login.example.com/x",
        "ClientIDList__member__1": "app",
        "ThumbprintList__member__1": "a" * 40,
    }
    made = env.ask("CreateOpenIDConnectProvider", **form)["OpenIDConnectProviderArn"]
    assert made == f"arn:aws:iam::{TEAM}:oidc-provider/login.example.com/x"
    env.ask("AddClientIDToOpenIDConnectProvider", OpenIDConnectProviderArn=made, ClientID="two")
    assert env.ask("GetOpenIDConnectProvider", OpenIDConnectProviderArn=made)["ClientIDList"] == ["app", "two"]
    assert env.ask("ListOpenIDConnectProviders")["OpenIDConnectProviderList"] == [{"Arn": made}]
    env.ask("DeleteOpenIDConnectProvider", OpenIDConnectProviderArn=made)
    assert env.refused("GetOpenIDConnectProvider", OpenIDConnectProviderArn=made) == "NoSuchEntity"


def test_no_provider_s_claims_pass_for_condition_keys_of_the_system_s_own(env):
    for name in ("aws", "aws:principaltag/team", "s3", "sts/x", "ldap", "saml:x"):
        assert env.refused("CreateOpenIDConnectProvider", Url=f"https://{name}") == "ValidationError"
    assert env.ask("CreateOpenIDConnectProvider", Url="https://aws.example.com")


def test_caller_with_unknown_account_is_denied(env):
    call = env.call("AKIAMIA")
    stranger = call.caller._replace(account_id="000000000000", principal=Principal("user", "", "000000000000"))
    assert env.denied_call("ListUsers", call._replace(caller=stranger))


@pytest.mark.parametrize("index", ["x", "0", "2", "01", ""])
def test_members_that_are_not_numbered_from_one_on_are_refused_and_not_left_out(env, index):
    tags = {f"Tags__member__{index}__Key": "team", f"Tags__member__{index}__Value": "red"}
    assert env.refused("CreateUser", UserName="red", **tags) == "ValidationError"
    assert env.refused("GetUser", UserName="red") == "NoSuchEntity"
    assert env.refused("UntagUser", UserName="mia", **{f"TagKeys__member__{index}": "team"}) == "ValidationError"
