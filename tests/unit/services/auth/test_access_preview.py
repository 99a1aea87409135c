"""Who may do what in a bucket, now and with another policy."""

import json
from typing import Any

import pytest

from app.core.model import Bucket
from app.core.s3.acl import POLICY_CONFIG
from app.services.auth.access_preview import Access, AccessPreview, AccessPreviewer, Extent
from app.services.auth.simulator import caller_of_arn
from app.services.context import RequestContext, RequestFacts, RequestTrace
from tests.support.identity.policy_simulator import NOW_MS, OTHER, TEAM, World

NOTHING = dict.fromkeys(("list", "read", "write", "delete"), Extent("none"))
EVERYTHING = dict.fromkeys(("list", "read", "write", "delete"), Extent("all"))
ANN = f"arn:aws:iam::{TEAM}:user/ann"


def policy(*statements: dict[str, Any]) -> str:
    common = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [{**common, **one} for one in statements]})


class PreviewedBucket:
    def __init__(self, **configs: bytes) -> None:
        self.world = World(**configs)
        self.bucket: Bucket = self.world.bucket

    def preview(self, text: str | None, who: str = f"arn:aws:iam::{TEAM}:root", everyone: bool = False):
        state = self.world.state()
        caller = caller_of_arn(state.accounts[state.by_account_id[who.split(":")[4]]], who)
        assert caller is not None
        call = RequestContext(caller, "", NOW_MS, RequestTrace(), RequestFacts(remote="192.0.2.7", secure=True))
        return AccessPreviewer(self.world, self.world.simulating()).preview(call, self.bucket, text, everyone)


def of(found: AccessPreview, kind: str, name: str = "") -> Access:
    [one] = [one for one in found.access if (one.kind, one.name) == (kind, name)]
    return one


def test_public_read_policy_grants_only_reading():
    everybody = of(PreviewedBucket().preview(policy({})), "everybody")
    assert everybody.now == NOTHING
    assert everybody.after == {**NOTHING, "read": Extent("all")}


@pytest.mark.parametrize(
    ("action", "name"),
    [("s3:GetObjectVersion", "read"), ("s3:DeleteObjectVersion", "delete"), ("s3:ListBucketVersions", "list")],
)
def test_access_by_version_counts(action, name):
    resource = "arn:aws:s3:::bucket" + ("" if name == "list" else "/*")
    everybody = of(PreviewedBucket().preview(policy({"Action": action, "Resource": resource})), "everybody")
    assert everybody.after == {**NOTHING, name: Extent("all")}


def test_preview_names_keys_that_policy_treats_differently():
    only = of(PreviewedBucket().preview(policy({"Resource": "arn:aws:s3:::bucket/open/*"})), "everybody")
    assert only.after["read"] == Extent("only", ("open/*",))
    secret = {"Effect": "Deny", "Resource": "arn:aws:s3:::bucket/secret-?"}
    except_ = of(PreviewedBucket().preview(policy({}, secret)), "everybody")
    assert except_.after["read"] == Extent("except", ("secret-?",))


def test_users_are_evaluated_with_their_own_policies():
    found = PreviewedBucket().preview(policy({"Principal": {"AWS": ANN}, "Action": "s3:PutObject"}))
    ann = of(found, "user", "ann")
    assert (ann.now["read"], ann.now["write"], ann.after["write"]) == (Extent("all"), Extent("none"), Extent("all"))
    assert not ann.elsewhere


def test_preview_hides_user_permissions_of_other_accounts():
    dan = f"arn:aws:iam::{OTHER}:user/dan"
    found = PreviewedBucket().preview(policy({"Principal": {"AWS": dan}}))
    assert of(found, "user", "dan").elsewhere
    assert of(found, "user", "dan").after["read"] == Extent("all")
    assert [one.name for one in found.access if one.kind == "account"] == ["team"]


def test_accounts_named_in_policy_are_evaluated_by_id():
    found = PreviewedBucket().preview(policy({"Principal": {"AWS": OTHER}}))
    assert of(found, "account", OTHER).after["read"] == Extent("all")
    assert of(PreviewedBucket().preview(None, everyone=True), "account", "other").after == NOTHING


def test_the_present_policy_is_the_one_before_the_change():
    env = PreviewedBucket(**{POLICY_CONFIG: policy({}).encode()})
    everybody = of(env.preview(""), "everybody")
    assert (everybody.now["read"], everybody.after["read"]) == (Extent("all"), Extent("none"))
    assert of(env.preview(None), "everybody").after["read"] == Extent("all")


def test_preview_warns_when_policy_locks_out_its_editor():
    deny = {"Effect": "Deny", "Action": "s3:*", "Resource": ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/*"]}
    ben = f"arn:aws:iam::{TEAM}:user/ben"
    assert not PreviewedBucket().preview(policy({}), ben).locks_out
    locked = PreviewedBucket().preview(policy(deny), ben)
    assert locked.locks_out
    assert of(locked, "user", "ben").own
    assert not PreviewedBucket().preview(policy(deny)).locks_out  # the owner's root user can always change it


def test_preview_reports_blocked_public_policy():
    block = (
        b"<PublicAccessBlockConfiguration><BlockPublicPolicy>true</BlockPublicPolicy></PublicAccessBlockConfiguration>"
    )
    env = PreviewedBucket(publicAccessBlock=block)
    assert env.preview(policy({})).refused
    assert not env.preview(policy({"Principal": {"AWS": ANN}})).refused


@pytest.mark.parametrize(
    ("text", "marked"),
    [
        (policy({"Principal": {"AWS": f"arn:aws:iam::{TEAM}:user/nobody"}}), f'"arn:aws:iam::{TEAM}:user/nobody"'),
        (policy({"Action": "s3:Reed"}), '"s3:Reed"'),
    ],
)
def test_a_faulty_policy_is_marked(text: str, marked: str):
    fault = PreviewedBucket().preview(text).fault
    assert fault is not None
    assert text[fault.start : fault.end] == marked


def test_conditions_are_weighed_as_for_the_callers_address():
    near = {"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}
    far = {"Condition": {"IpAddress": {"aws:SourceIp": "198.51.100.0/24"}}}
    assert of(PreviewedBucket().preview(policy(near)), "everybody").after["read"] == Extent("all")
    assert of(PreviewedBucket().preview(policy(far)), "everybody").after["read"] == Extent("none")
