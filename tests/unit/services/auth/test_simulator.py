"""Policy simulation: by the gate's own word, for every kind of caller, and worded as AWS words it."""

from itertools import product

import pytest

from app.core.errors import CommandRefused, S3Error
from app.core.policy.evaluation import Decision, Effect
from app.services.auth.authentication import AccountDirectory, CredentialStore
from app.services.auth.authorization import Authorizer
from app.services.auth.simulator import ANONYMOUS_PRINCIPAL, SimulationRequest
from app.services.context import ANONYMOUS_CALLER, RequestContext, RequestFacts, RequestTrace
from tests.support.identity.policy_simulator import NOW_MS, OPERATOR, OTHER, TEAM, World, text

POLICIES = {
    "none": None,
    "everybody": text(Principal="*"),
    "denies all": text("Deny", Principal="*"),
    "denies by tag": text(
        "Deny", "s3:GetObject", Principal="*", Condition={"StringEquals": {"s3:ExistingObjectTag/t": "v"}}
    ),
    "names the other": text(Principal={"AWS": f"arn:aws:iam::{OTHER}:root"}),
    "names ann": text(Principal={"AWS": f"arn:aws:iam::{TEAM}:user/ann"}),
    "broken": "{",
}
HOLDERS = {
    f"arn:aws:iam::{TEAM}:root": "AK-team",
    f"arn:aws:iam::{TEAM}:user/ann": "AK-ann",
    f"arn:aws:iam::{OTHER}:root": "AK-other",
    f"arn:aws:iam::{OPERATOR}:root": "AK-root",
    ANONYMOUS_PRINCIPAL: "",
}
ACTIONS = (
    "s3:GetObject",
    "s3:PutObject",
    "s3:DeleteObject",
    "s3:ListBucket",
    "s3:GetBucketPolicy",
    "s3:GetObjectTagging",
)


@pytest.mark.parametrize(("name", "block"), [*product(POLICIES, ("", "restricted"))])
def test_simulation_matches_real_authorization(name, block):
    configs = {} if POLICIES[name] is None else {"policy": POLICIES[name].encode()}
    if block:
        configs["publicAccessBlock"] = (
            b"<PublicAccessBlockConfiguration><RestrictPublicBuckets>true</RestrictPublicBuckets>"
            b"</PublicAccessBlockConfiguration>"
        )
    world = World(**configs)
    callers = CredentialStore(world, lambda _, sealed: sealed.decode())
    for (arn, access_key), action in product(HOLDERS.items(), ACTIONS):
        known = callers.lookup(access_key) if access_key else None
        caller = ANONYMOUS_CALLER if known is None else known.caller
        key = b"key" if "Object" in action else b""
        call = RequestContext(caller, "R", NOW_MS, RequestTrace(), RequestFacts())
        try:
            Authorizer(world, AccountDirectory(world)).authorize(call, "bucket", action, key).check_object(
                world.current(b"", b"key")
            )
            served = "allowed"
        except S3Error as error:
            served = error.code
        resource = "arn:aws:s3:::bucket/key" if key else "arn:aws:s3:::bucket"
        result = world.simulated(arn, action, resource)
        assert (result.decision == "allowed") is (served != "AccessDenied"), (arn, action, result)
        assert world.simulated(arn, action.upper().replace("S3:", "s3:"), resource).decision == result.decision


def test_result_names_deciding_policy_and_missing_permission():
    world = World()
    ann = f"arn:aws:iam::{TEAM}:user/ann"
    result = world.simulated(ann, "s3:GetObject")
    assert (result.decision, result.kind, result.policy, result.statement) == ("allowed", "inline", "reads", "It")
    result = world.simulated(ann, "s3:PutObject")
    assert (result.decision, result.kind, result.missing) == ("implicitDeny", "", "identity")
    result = world.simulated(f"arn:aws:iam::{TEAM}:user/ben", "s3:DeleteObject")
    assert (result.decision, result.kind, result.policy) == ("explicitDeny", "inline", "no")
    result = world.simulated(f"arn:aws:iam::{TEAM}:user/cat", "s3:GetObject")
    assert (result.decision, result.missing) == ("implicitDeny", "boundary")
    assert [kind for kind, _ in result.considered] == ["group-inline", "boundary"]
    result = world.simulated(ann, "s3:GetObject", session_policies=(text(action="s3:PutObject"),))
    assert (result.decision, result.missing) == ("implicitDeny", "session")
    result = world.simulated(f"arn:aws:iam::{TEAM}:role/r", "s3:GetObject")
    assert (result.decision, result.policy) == ("allowed", "reads")


def test_given_context_overrides_request_values():
    condition = {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}, "StringEquals": {"s3:prefix": "home/"}}
    world = World(policy=text(Principal="*", Condition=condition).encode())
    context = {"AWS:SourceIp": ("192.0.2.7",), "s3:prefix": ("home/",)}
    dan, bucket = f"arn:aws:iam::{OTHER}:user/dan", "arn:aws:s3:::bucket"
    assert world.simulated(dan, "s3:ListBucket", bucket).decision == "implicitDeny"
    assert world.simulated(dan, "s3:ListBucket", bucket, context=context).decision == "allowed"
    deed = text("Deny", "iam:*", Condition={"StringEquals": {"iam:PolicyARN": "x"}})
    ben = f"arn:aws:iam::{TEAM}:user/ben"
    asked = {"session_policies": (text(action="*"), deed)}
    assert world.simulated(ben, "iam:AttachUserPolicy", "*", **asked).missing == "identity"
    result = world.simulated(ben, "iam:AttachUserPolicy", "*", context={"iam:PolicyARN": ("x",)}, **asked)
    assert (result.decision, result.kind) == ("explicitDeny", "session")


def test_missing_object_is_authorized_as_owned_by_bucket_owner():
    world = World()
    assert (
        world.simulated(f"arn:aws:iam::{TEAM}:user/ann", "s3:GetObject", "arn:aws:s3:::bucket/none").decision
        == "allowed"
    )
    assert world.simulated(ANONYMOUS_PRINCIPAL, "s3:GetObject", "arn:aws:s3:::bucket/none").decision == "implicitDeny"


def test_bucket_policies_are_reported_unknown_without_database():
    simulating = World(policy=text("Deny", Principal="*").encode()).simulating(store=False)
    ann = f"arn:aws:iam::{TEAM}:user/ann"
    result = simulating.simulate(SimulationRequest(ann, "s3:GetObject", "arn:aws:s3:::bucket/key"))
    assert (result.decision, result.resource_policy) == ("allowed", "not known here")
    deny = text("Deny", Principal="*", Resource="arn:aws:s3:::bucket/*")
    result = simulating.simulate(
        SimulationRequest(ann, "s3:GetObject", "arn:aws:s3:::bucket/key", resource_policy=deny)
    )
    assert (result.decision, result.kind, result.resource_policy) == ("explicitDeny", "resource", "given")


def test_buckets_to_be_are_the_callers_own():
    world = World()
    for principal, decision in ((f"arn:aws:iam::{TEAM}:user/ben", "allowed"), (ANONYMOUS_PRINCIPAL, "implicitDeny")):
        assert world.simulated(principal, "s3:CreateBucket", "arn:aws:s3:::new").decision == decision
        assert world.simulated(principal, "s3:ListAllMyBuckets", "*").decision == decision


def test_an_account_asks_about_its_own_principals_and_learns_nothing_of_others_buckets():
    world = World(policy=text(Principal="*").encode())
    with pytest.raises(CommandRefused):
        world.simulated(f"arn:aws:iam::{TEAM}:user/ann", "s3:GetObject", within=OTHER)
    result = world.simulated(f"arn:aws:iam::{OTHER}:user/dan", "s3:GetObject", within=OTHER)
    assert (result.decision, result.kind, result.policy, result.considered) == ("allowed", "", "", ())


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("identity", "identity-based policy"),
        ("boundary", "permissions boundary"),
        ("session", "session policy"),
        ("resource", "resource-based policy"),
    ],
)
def test_denials_are_worded_as_aws_documents_them(kind, words):
    """https://docs.aws.amazon.com/IAM/latest/UserGuide/troubleshoot_access-denied.html"""
    begin = 'User: arn:u is not authorized to perform: s3:GetObject on resource: "arn:r" '
    implicit = Decision(Effect.IMPLICIT_DENY, missing=kind).message("arn:u", "s3:GetObject", "arn:r")
    assert implicit == f"{begin}because no {words} allows the s3:GetObject action"
    article = "an" if kind == "identity" else "a"
    kind = "inline" if kind == "identity" else kind
    explicit = Decision(Effect.EXPLICIT_DENY, kind).message("arn:u", "s3:GetObject", "arn:r")
    assert explicit == f"{begin}with an explicit deny in {article} {words}"


def test_denying_policy_kind_is_revealed_only_to_owner_account():
    world = World()
    simulating = world.simulating()
    cases = [
        (f"arn:aws:iam::{TEAM}:user/ann", (), "s3:PutObject", "because no identity-based policy"),
        (f"arn:aws:iam::{TEAM}:user/ben", (), "s3:DeleteObject", "with an explicit deny in an identity-based policy"),
        (f"arn:aws:iam::{TEAM}:user/cat", (), "s3:GetObject", "because no permissions boundary"),
        (f"arn:aws:iam::{TEAM}:user/ann", (text(action="s3:List*"),), "s3:GetObject", "because no session policy"),
        (f"arn:aws:iam::{TEAM}:user/ann", (text("Deny"),), "s3:GetObject", "with an explicit deny in a session policy"),
        (f"arn:aws:iam::{OTHER}:user/dan", (), "s3:GetObject", ""),
    ]
    for principal, session, action, words in cases:
        question = SimulationRequest(principal, action, "arn:aws:s3:::bucket/key", session_policies=session)
        call = RequestContext(simulating._caller(question, ""), "R", NOW_MS, RequestTrace(), RequestFacts())
        with pytest.raises(S3Error) as error:
            Authorizer(world, AccountDirectory(world)).authorize(call, "bucket", action, b"key").check_object(
                world.current(b"", b"key")
            )
        assert words in error.value.message if words else error.value.message == "Access Denied"
        assert call.stages.decision is not None
        assert not call.stages.decision.allowed
