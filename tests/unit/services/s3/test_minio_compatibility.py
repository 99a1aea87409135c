"""What `minio_compatibility` must not grant, delete or change. tests/system compares the rest with MinIO."""

import json
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from app.api.s3.minio_dialect import MinioDialect
from app.api.s3.request import S3Request
from app.api.s3.website import CorsHandler
from app.api.wsgi import Request
from app.config.settings import resolve_settings
from app.core.errors import CommandRefused, S3Error
from app.core.model import Upload
from app.core.policy.document import BUCKET_POLICY, PolicyRequest, parse_policy
from app.core.policy.evaluation import decide
from app.core.policy.minio_buckets import effective_policy
from app.core.s3.acl import AclRequest
from app.core.s3.buckets import check_location
from app.core.s3.compatibility import Extensions
from app.core.s3.headers import WriteOptions, parse_write_options
from app.core.s3.lifecycle import normalize_lifecycle
from app.core.s3.listing import ListingQuery
from app.core.s3.migration_rules import translate_lifecycle
from app.core.s3.notifications import normalize_notifications
from app.core.s3.operations import Operation
from app.core.s3.replication import REPLICA_HEADER
from app.services.auth.acls import BucketConfigEditor, BucketPolicies, BucketRef
from app.services.auth.authorization import evaluate
from app.services.auth.principals import PrincipalTranslator
from app.services.context import ANONYMOUS_CALLER
from app.services.iam.sts import SessionOptions
from app.services.s3.buckets import NewBucket
from tests.support.identity.authorization import statement, user
from tests.support.identity.identities import GET, ROLE_ARN, TEAM, Identities, allow, refused, text, user_arn
from tests.support.in_process_server import OWNER
from tests.support.versioned_bucket import Versioned

BUCKET = BucketRef("bucket")
PUBLIC = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}
ALL_VERSIONS = "<Expiration><Days>1</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>"
NEWER = (
    "<NoncurrentVersionExpiration><NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>"
)


@pytest.fixture
def server(tmp_path):
    with closing(Versioned(tmp_path)) as made:
        yield made


def minio_call(server, caller=OWNER):
    return server.call(caller)._replace(minio=True)


def lifecycle(action):
    rule = f"<Rule><Filter/><Status>Enabled</Status>{action}</Rule>"
    return f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()


@pytest.mark.parametrize(
    ("flags", "blocks"),
    [
        ({}, True),
        ({"minio_compatibility": "true"}, False),
        ({"minio_compatibility": "true", "block_public_access": "true"}, True),
    ],
)
def test_explicit_block_public_access_overrides_the_setting(flags, blocks):
    assert resolve_settings(flags, {}).block_public_access is blocks


class TestBucketPolicies:
    @pytest.fixture
    def policies(self, server):
        editor = BucketConfigEditor(server.store, server.guard)
        editor.put(server.store.bucket_get("bucket"), "publicAccessBlock", lambda _: None)
        return BucketPolicies(editor, server.guard, PrincipalTranslator(server.accounts))

    def test_stored_policy_grants_the_same_without_the_setting(self, server, policies):
        policies.put(minio_call(server), BUCKET, text(PUBLIC).encode, lock_out=False)
        bucket, callers = server.store.bucket_get("bucket"), (ANONYMOUS_CALLER, user(OWNER))
        allowed = [server.guard.is_allowed(server.call(each), bucket, "s3:GetObject", b"a") for each in callers]
        assert allowed == [True, False]
        assert policies.get(minio_call(server), BUCKET) == text(PUBLIC).encode()
        assert b"Anonymous" in policies.get(server.call(), BUCKET)

    def test_original_text_of_a_policy_that_an_older_node_replaced_is_not_returned(self, server, policies):
        policies.put(minio_call(server), BUCKET, text(PUBLIC).encode, lock_out=False)
        other = text(PUBLIC | {"Effect": "Deny"}).encode()
        bucket_id = server.store.bucket_get("bucket").bucket_id
        server.store.bucket_amend(bucket_id, lambda each: replace(each, configs={**each.configs, "policy": other}))
        assert policies.get(minio_call(server), BUCKET) == other

    @pytest.mark.parametrize("was_minios", [False, True])
    def test_denial_that_is_put_back_binds_the_same_callers(self, server, policies, was_minios):
        denial = PUBLIC | {"Effect": "Deny", "Action": "s3:DeleteObject"}
        policies.put(server.call()._replace(minio=was_minios), BUCKET, text(denial).encode, lock_out=False)
        for _ in range(2):
            policies.put(minio_call(server), BUCKET, text(denial, PUBLIC).encode, lock_out=False)
            bucket = server.store.bucket_get("bucket")
            assert server.guard.is_allowed(server.call(), bucket, "s3:DeleteObject", b"a") is was_minios

    def test_policy_that_names_a_principal_keeps_its_denials_for_everyone(self):
        named, denial = PUBLIC | {"Principal": {"AWS": user_arn("mia")}}, PUBLIC | {"Effect": "Deny"}
        assert json.loads(effective_policy(text(named, denial, PUBLIC)))["Statement"][:2] == [named, denial]

    @pytest.mark.parametrize(
        "document",
        [
            "{",
            "[]",
            text(),
            text(PUBLIC | {"Action": ["s3:GetObject", "s3:GetObjct"]}),
            text(PUBLIC | {"Action": "s3:ListBucket"}),
            text(PUBLIC | {"Resource": "arn:aws:s3:::other/*"}),
            text(PUBLIC | {"Condition": {"ArnEquals": {"aws:PrincipalArn": user_arn("mia")}}}),
        ],
    )
    def test_policy_without_an_exact_translation_is_refused(self, server, policies, document):
        assert (
            refused(lambda: policies.put(minio_call(server), BUCKET, document.encode, lock_out=False))
            == "MalformedPolicy"
        )


class TestAssumeRole:
    @pytest.mark.parametrize("key", ["AKIAMIA", "AKIATEAM", "AKIAROOT"])
    def test_session_policy_narrows_users_and_root_users(self, key):
        env = Identities()
        call = env.by(env.sessions.own_session(env.call(key), SessionOptions(policy=allow("s3:GetObject"))))
        requests = (GET, replace(GET, action="s3:PutObject"), replace(GET, action="admin:CreateUser"))
        assert [evaluate(call, each).allowed for each in requests] == [True, False, False]
        assert not call.caller.root

    def test_session_policy_grants_nothing_that_the_user_lacks(self):
        env = Identities()
        issued = env.sessions.own_session(env.call("AKIATOM"), SessionOptions(policy=allow("s3:*")))
        assert not evaluate(env.by(issued), GET).allowed

    def test_narrowed_session_escapes_neither_by_a_role_nor_by_a_bucket_policy_nor_by_another_session(self):
        env = Identities()
        call = env.by(env.sessions.own_session(env.call("AKIAMIA"), SessionOptions(policy=allow("s3:PutObject"))))
        assert refused(env.sessions.assume_role, call, ROLE_ARN, SessionOptions("name")) == "AccessDenied"
        assert refused(env.sessions.own_session, call, SessionOptions()) == "AccessDenied"
        named = parse_policy(text(PUBLIC | {"Principal": {"AWS": user_arn("mia")}}), BUCKET_POLICY)
        request = PolicyRequest(call.caller.identity, "s3:GetObject", "arn:aws:s3:::bucket/a", TEAM, {})
        assert not decide(request, named).allowed

    def test_session_ends_with_its_access_key(self):
        env = Identities()
        issued = env.sessions.own_session(env.call("AKIAMIA"), SessionOptions())
        present = env.by(issued)
        assert evaluate(present, GET).allowed
        (key,) = env.now.accounts["team"].users["mia"].keys
        env.set_user("mia", keys=(replace(key, active=False),))
        assert refused(env.by, issued) == "InvalidToken"

    def test_explicit_deny_prevents_it(self):
        env = Identities()
        env.set_user("tom", inline={"no": statement("Deny", "sts:AssumeRole")})
        assert refused(env.sessions.own_session, env.call("AKIATOM"), SessionOptions()) == "AccessDenied"

    @pytest.mark.parametrize("policy", ["{", text(), allow("s3:Nothing")])
    def test_unusable_session_policy_is_refused(self, policy):
        env = Identities()
        with pytest.raises(CommandRefused, match="session policy"):
            env.sessions.own_session(env.call("AKIAMIA"), SessionOptions(policy=policy))


def resolved_key(server, key, headers=None, **parameters):
    handler = MinioDialect(server.store).around({"DeleteObject": lambda request: request.operation.key})["DeleteObject"]
    http = Request("DELETE", "/", headers or {}, None, "", False)
    return handler(S3Request(http, Operation("DeleteObject", "bucket", key, parameters), server.call(), None, None))


@pytest.mark.parametrize(
    ("key", "headers", "resolved"),
    [(b"//new", {}, b"new"), (b"/stored", {}, b"/stored"), (b"/", {}, b"/"), (b"/new", {REPLICA_HEADER: "x"}, b"/new")],
)
def test_leading_slash_is_kept_for_a_stored_key_and_for_a_replica(server, key, headers, resolved):
    server.put(b"/stored", b"")
    assert resolved_key(server, key, headers) == resolved


def test_repeated_deletion_of_a_key_with_a_leading_slash_keeps_the_key_without_it(server):
    server.stack(b"a", b"kept")
    (version,) = server.stack(b"/a", b"deleted")
    server.remove(resolved_key(server, b"/a"), version)
    assert resolved_key(server, b"/a") == b"/a"


def test_console_replaces_but_does_not_create_a_key_with_a_leading_slash(server):
    server.put(b"/stored", b"")
    handler = MinioDialect(server.store).around({"PutObject": lambda request: request.operation.key})["PutObject"]

    def put(key):
        http = SimpleNamespace(method="PUT", headers={"content-length": "0"}, of_console=True)
        return handler(S3Request(http, Operation("PutObject", "bucket", key, {}), server.call(), None, None))

    assert (put(b"/stored"), put(b"new"), refused(put, b"/new")) == (b"/stored", b"new", "InvalidArgument")


def test_upload_that_was_begun_with_a_leading_slash_continues_under_that_key(server):
    upload = Upload(bytes(16), server.store.bucket_get("bucket").bucket_id, b"/a", "", 0)
    server.store.upload_create(upload)
    assert [resolved_key(server, b"/a", uploadId=each * 32) for each in "01"] == [b"/a", b"a"]


def test_filtered_bucket_list_has_full_pages(server):
    for name in ("aaa", "bbb", "ccc", "ddd"):
        server.buckets.create(server.call(), name, NewBucket())
    arns = [f"arn:aws:s3:::{name}" for name in ("bbb", "ddd")]
    call = minio_call(server, user(OWNER, statement("Allow", "s3:ListBucket", arns)))
    first = server.buckets.list(call, limit=1)
    second = server.buckets.list(call, after=first.next_after, limit=1)
    assert ([each.name for each in first.buckets + second.buckets], second.next_after) == (["bbb", "ddd"], "")
    assert refused(server.buckets.list, minio_call(server, user(OWNER))) == "AccessDenied"


def test_listed_metadata_and_tags_need_their_permissions_and_are_those_of_the_current_version(server):
    for key in (b"a", b"b"):
        for value in ("1", "2", "3", "4", "5"):  # more versions than one scan reads
            server.write(key, b"", parse_write_options({"x-amz-meta-n": value, "x-amz-tagging": f"t={value}"}, 0))
    rights = [
        statement("Allow", "s3:ListBucket"),
        statement("Allow", "s3:GetObjectTagging", "arn:aws:s3:::bucket/a"),
        statement("Allow", "s3:GetObject", "arn:aws:s3:::bucket/b"),
    ]
    call = minio_call(server, user(OWNER, *rights))
    page = server.listing.objects(call, "bucket", "", ListingQuery())
    details = server.listing.details_of_objects(call, page.items)
    assert [(each.metadata.get("X-Amz-Meta-N"), each.tags) for each in details] == [(None, {"t": "5"}), ("5", {})]


def test_cors_rules_of_a_bucket_replace_the_default(server):
    rule = b"<CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>https://own</AllowedOrigin></CORSRule>"
    bucket = server.store.bucket_get("bucket")
    ruled = replace(bucket, configs={"cors": b"<CORSConfiguration>%s</CORSConfiguration>" % rule})
    cors = CorsHandler({"plain": bucket, "ruled": ruled}.__getitem__, default_origins=["*"])
    found = [dict(cors.response_headers(name, "GET", {"origin": "https://other"})) for name in ("plain", "ruled")]
    assert [headers.get("Access-Control-Allow-Origin") for headers in found] == ["https://other", None]


def test_errors_that_the_setting_avoids_name_it(server):
    policies = BucketPolicies(
        BucketConfigEditor(server.store, server.guard), server.guard, PrincipalTranslator(server.accounts)
    )
    events = "<QueueConfiguration><Queue>arn</Queue><Event>s3:ObjectAccessed:*</Event></QueueConfiguration>"
    for act in (
        lambda: policies.put(server.call(), BUCKET, text(PUBLIC).encode, lock_out=False),
        lambda: server.write(b"a", b"", WriteOptions(acl=AclRequest("public-read"))),
        lambda: server.buckets.create(server.call(), "new", NewBucket(acl=AclRequest("public-read"))),
        lambda: server.buckets.list(server.call(user(OWNER))),
        lambda: check_location("mars-1", ()),
        lambda: normalize_lifecycle(lifecycle(ALL_VERSIONS), bool),
        lambda: normalize_lifecycle(lifecycle(NEWER), bool),
        lambda: normalize_notifications(
            f"<NotificationConfiguration>{events}</NotificationConfiguration>".encode(), ["arn"]
        ),
    ):
        with pytest.raises(S3Error) as refusal:
            act()
        assert "minio_compatibility" in refusal.value.message


@pytest.mark.parametrize("action", [ALL_VERSIONS, NEWER])
def test_extension_waits_for_older_nodes_and_is_migrated_unchanged_only_with_the_setting(action):
    with pytest.raises(S3Error, match="every node of the cluster has been upgraded"):
        normalize_lifecycle(lifecycle(action), bool, Extensions.of(is_enabled=True, are_readable=False))
    kept, changed = (translate_lifecycle(lifecycle(action), bool, each) for each in (Extensions.ON, Extensions.OFF))
    assert (action.encode() in kept.document, kept.changes) == (True, [])
    assert action.encode() not in changed.document
    assert "minio_compatibility" in changed.changes[0]
