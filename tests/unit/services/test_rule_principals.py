"""The principals of bucket rules, restricted targets and keys, and the condition of stopped rules."""

from dataclasses import replace
from functools import partial

import pytest

from app.core.cluster import Limits
from app.core.cluster.restrictions import UNRESTRICTED, Restrictions
from app.core.model import Bucket
from app.core.s3 import acl
from app.core.s3.notifications import normalize_notifications
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import RequestedAction
from app.services.background.access_logs import log_stop_reasons, may_deliver
from app.services.deferred.notifications import NotificationAccess
from app.services.deferred.principals import RuleDenied, RulePrincipals, principal_record
from app.services.deferred.stopped import StoppedRules
from app.services.events import DeliverySettings, EventDelivery, EventTarget
from app.services.kms import Keyring
from tests.support.identity.identities import Identities, allow, assumed, refused, text
from tests.support.in_process_server import OTHER, OWNER, InProcessServer

ARN = "arn:aws:sqs:::hook"
RULES = normalize_notifications(
    f"<NotificationConfiguration><QueueConfiguration><Queue>{ARN}</Queue><Event>s3:ObjectCreated:*</Event>"
    "</QueueConfiguration></NotificationConfiguration>".encode(),
    [ARN],
)
DENIAL = text({"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/*"}).encode()


@pytest.fixture
def env():
    return Identities()


@pytest.fixture
def zapfs(tmp_path):
    server = InProcessServer(tmp_path)
    yield server
    server.close()


def saved_by(env, call):
    configs = {"notification": RULES, "notification-principal": principal_record(call, env.state(), RULES)}
    return Bucket(b"b" * 16, "bucket", call.caller.canonical_id, 0, configs=configs)


def may_read(env, bucket, key=b"k", of=None):
    try:
        principal = RulePrincipals(AccountDirectory(env)).of_config(bucket, "notification", env.now_ms)
        principal.require([RequestedAction(of or bucket, "s3:GetObject", key)])
    except RuleDenied:
        return False
    return True


def test_rule_outlasts_its_session_but_not_the_session_policy_or_the_user(env):
    env.set_role(inline={"all": allow()})
    issued = assumed(env, policy=allow("s3:*", "arn:aws:s3:::bucket/k"))
    bucket = saved_by(env, env.by(issued))
    assert issued.session.secret.encode() not in bucket.configs["notification-principal"]
    env.now_ms = issued.session.expires_ms + 1
    assert (may_read(env, bucket), may_read(env, bucket, b"other")) == (True, False)
    env.set_user("mia", unique_id="AIDANEW")
    assert not may_read(env, bucket)


def test_rules_saved_by_an_older_release_are_stopped_only_by_a_deny(env):
    bucket = saved_by(env, env.call("AKIATOM"))
    assert not may_read(env, bucket)
    older, foreign = replace(bucket, configs={**bucket.configs, "notification": b"new"}), replace(bucket, owner="other")
    assert may_read(env, older, of=foreign)
    assert not may_read(env, older, of=replace(foreign, configs={"policy": DENIAL}))


def test_refusal_quotes_the_prefix_of_the_rule(env):
    bucket = saved_by(env, env.call("AKIATOM"))
    principal = RulePrincipals(AccountDirectory(env)).of_config(bucket, "notification", env.now_ms)
    with pytest.raises(RuleDenied) as denied:
        principal.require([RequestedAction(bucket, "s3:GetObject", b"x\n  next step `id`")])
    assert denied.value.message.endswith(r'on "arn:aws:s3:::bucket/x\n  next step \x60id\x60".')


def test_damaged_record_grants_nothing(env):
    assert not may_read(env, replace(saved_by(env, env.call("AKIAMIA")), configs={"notification-principal": b"["}))


def test_events_wait_with_a_condition_while_their_principal_is_disabled(env, zapfs):
    env.change(canonical_id=OWNER.canonical_id)
    zapfs.store.bucket_create(saved_by(env, env.call("AKIAMIA")))
    access = NotificationAccess(zapfs.store, AccountDirectory(env), [ARN], UNRESTRICTED, zapfs.sources.now_ms)
    stopped = StoppedRules(zapfs.store, env.state, zapfs.sources.now_ms, {"notification": access.stop_reasons})
    settings, sent = DeliverySettings({ARN: EventTarget("")}, "r", 60_000, denial=access.denial), []
    delivery = EventDelivery(zapfs.store, zapfs.sources, settings, lambda _, body: sent.append(body), pytest.fail)
    zapfs.put(b"k", b"data")
    for disabled, expected in ((True, (0, ["rule_stopped"])), (False, (1, []))):
        env.set_user("mia", disabled=disabled)
        zapfs.now_ms += 5_000
        delivery.run("one")
        stopped.run()
        assert (len(sent), [each.code for each in stopped.conditions]) == expected
    assert b"Denied" not in sent[0]


def test_removing_a_stopped_rule_does_not_release_its_events(env, zapfs):
    env.change(canonical_id=OWNER.canonical_id)
    zapfs.store.bucket_create(bucket := saved_by(env, env.call("AKIAMIA")))
    access = NotificationAccess(zapfs.store, AccountDirectory(env), [ARN], UNRESTRICTED, zapfs.sources.now_ms)
    settings, sent, dropped = DeliverySettings({ARN: EventTarget("")}, "r", 60_000, denial=access.denial), [], []
    delivery = EventDelivery(zapfs.store, zapfs.sources, settings, lambda _, body: sent.append(body), dropped.append)
    env.set_user("mia", disabled=True)
    zapfs.put(b"k", b"data")
    delivery.run("one")
    zapfs.store.bucket_amend(bucket.bucket_id, lambda old: replace(old, configs={}))
    zapfs.now_ms += 60_000
    delivery.run("one")
    assert (sent, len(dropped)) == ([], 1)


def test_restricted_target_receives_only_events_of_its_accounts(zapfs):
    restrictions = Restrictions([f"{ARN} {OWNER.account_id}"])
    access = NotificationAccess(zapfs.store, zapfs.guard.directory, [ARN], restrictions, zapfs.sources.now_ms)
    assert not access.denial(ARN, "bucket", OWNER.canonical_id)
    assert "may not use" in access.denial(ARN, "bucket", OTHER.canonical_id)


@pytest.mark.parametrize("name", ["", "default", "arn:aws:kms:us-east-1:111111111111:key/default"])
def test_key_is_restricted_under_each_of_its_names(zapfs, name):
    restrictions = Restrictions([f"alias/aws/s3 {OWNER.display_name}"])
    keyring = Keyring(zapfs.accounts.state, zapfs.accounts.sealer.open_material, restrictions=restrictions)
    assert keyring.kms_key_for(name, OWNER.canonical_id)
    assert keyring.kms_key_for("named", OTHER.canonical_id)
    assert refused(keyring.kms_key_for, name, OTHER.canonical_id) == "AccessDenied"


def test_access_log_is_stopped_by_a_quota_and_by_a_deny_despite_the_acl(env, zapfs):
    owner, directory = env.call("AKIAMIA").caller.canonical_id, AccountDirectory(env)
    configs = {
        acl.OWNERSHIP_CONFIG: acl.ownership_document(acl.OBJECT_WRITER),
        acl.ACL_CONFIG: acl.encode((acl.Grant(acl.LOG_DELIVERY, acl.WRITE),), owner).encode(),
        "logging": b"<BucketLoggingStatus><LoggingEnabled><TargetBucket>bucket</TargetBucket><TargetPrefix/>"
        b"</LoggingEnabled></BucketLoggingStatus>",
    }
    bucket = Bucket(b"b" * 16, "bucket", owner, 0, configs=configs)
    zapfs.store.bucket_create(bucket)
    reasons = partial(log_stop_reasons, zapfs.store, directory, "r", zapfs.sources.now_ms, bucket)
    assert list(reasons()) == []
    assert not may_deliver(directory, bucket, replace(bucket, configs={**configs, "policy": DENIAL}), "k", 0)
    env.now = replace(env.now, limits={"bucket/bucket": Limits(bytes=1)})
    assert "quota" in next(reasons())
