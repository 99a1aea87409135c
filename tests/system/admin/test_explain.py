"""Explained and audited on a real server: traces, simulations, and what the audit log holds."""

import json
import threading
import time
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from urllib.parse import parse_qs, quote, urlsplit

import boto3
import pytest
from botocore.exceptions import ClientError

from tests.support.anonymous_client import browse
from tests.support.server import Server
from tests.support.waiting import eventually, wait_until
from tests.support.wire.signer import Credentials, Signer

TOKEN = "a-bearer-token-of-the-webhook"
OPERATOR = Credentials("AKIAOPERATOROFAUDIT1", "the-secret-of-the-operator-of-audit")


class Hook:
    """A webhook that keeps what it is sent."""

    def __init__(self):
        self.lines: list[dict[str, Any]] = []
        self.tokens: set[str] = set()
        self.free, self.asked = threading.Event(), threading.Event()
        self.free.set()
        hook = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                hook.asked.set()
                hook.free.wait(30)
                body = self.rfile.read(int(self.headers["Content-Length"]))
                hook.lines += [json.loads(line) for line in body.splitlines()]
                hook.tokens.add(self.headers["Authorization"])
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_):
                pass

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    @property
    def url(self):
        return f"http://127.0.0.1:{self.server.server_port}/audit"


class AuditedServer:
    """A server that audits everything to a file and a webhook."""

    def __init__(self, directory):
        self.hook = Hook()
        self.audit = directory / "audit.log"
        token = directory / "token"
        token.write_text(TOKEN + "\n")
        environment = {
            "ZAPFS_AUDIT_FILE": str(self.audit),
            "ZAPFS_AUDIT_WEBHOOK": f"{self.hook.url} {token}",
            "ZAPFS_AUDIT_S3": "true",
        }
        self.server = Server(directory / "data", workers=2, credentials=OPERATOR, environment=environment).start()

    def lines(self):
        return [json.loads(line) for line in self.audit.read_text().splitlines()]

    def ask(self, method, path, body=None, credentials=OPERATOR):
        """Status and content of a signed call of the admin face."""
        content = b"" if body is None else json.dumps(body).encode()
        raw = Server(self.server.data_dir, s3_port=self.server.admin_port).raw(credentials)
        with raw.connect() as connection:
            head = {"host": f"127.0.0.1:{self.server.admin_port}", "content-length": str(len(content))}
            head = Signer(credentials, service="zapfs").sign(method, path, head, sha256(content).hexdigest())
            connection.send_head(method, path, head)
            connection.send(content)
            response = connection.answer(method)
            return response.status, json.loads(response.body) if response.body else {}

    def trace(self, request_id, credentials=OPERATOR):
        """What is known of a request, once it is written."""
        wait_until(lambda: self.ask("GET", f"/v1/requests/{request_id}")[0] == 200)
        return self.ask("GET", f"/v1/requests/{request_id}", credentials=credentials)


@pytest.fixture(scope="module")
def env(tmp_path_factory):
    made = AuditedServer(tmp_path_factory.mktemp("explain"))
    try:
        yield made
    finally:
        made.server.close()
        made.hook.server.shutdown()


def user_of(env, name, **statement):
    """Credentials of a new user of the operator's account, with one inline policy."""
    assert env.ask("POST", "/v1/iam/users", {"username": name})[0] == 201
    document = {"Version": "2012-10-17", "Statement": [{"Sid": "Its", "Effect": "Allow", "Resource": "*"} | statement]}
    assert env.ask("PUT", f"/v1/iam/users/{name}/inline-policies/p", {"document": document})[0] < 300
    status, made = env.ask("POST", f"/v1/iam/users/{name}/access-keys")
    assert status == 201
    keys = Credentials(made["access_key"], made["secret_key"])
    # Until both workers know the key.
    wait_until(lambda: all(env.server.raw(keys).call("GET", "/").code != "InvalidAccessKeyId" for _ in range(6)))
    return keys


def account(env, name):
    """Credentials of a new account."""
    status, made = env.ask("POST", "/v1/accounts", {"name": name})
    assert status == 201
    return Credentials(made["access_key"], made["secret_key"])


def arn(env, name):
    return env.ask("GET", f"/v1/iam/users/{name}")[1]["arn"]


@pytest.fixture(scope="module")
def bucket(env):
    s3 = env.server.client()
    s3.create_bucket(Bucket="explained")
    s3.put_object(Bucket="explained", Key="a/key", Body=b"x" * 70_000)
    return s3


@pytest.fixture(scope="module")
def reader(env, bucket):
    return user_of(env, "reader", Action=["s3:GetObject", "admin:GetRequest"])


def refused(act, **parameters):
    with pytest.raises(ClientError) as error:
        act(**parameters)
    return error.value.response


def test_trace_records_caller_operation_decision_and_duration(env, bucket, reader):
    got = env.server.client(reader).get_object(Bucket="explained", Key="a/key")
    assert len(got["Body"].read()) == 70_000
    status, trace = env.trace(got["ResponseMetadata"]["RequestId"])
    assert status == 200
    assert (trace["operation"], trace["bucket"], trace["key"], trace["status"]) == (
        "GetObject",
        "explained",
        "a/key",
        200,
    )
    assert trace["arn"] == arn(env, "reader")
    assert (trace["decision"], trace["why"]) == ("allow", "allow by identity-based policy 'p', statement 'Its'")
    assert (trace["bytes_out"], trace["chunks"], trace["access_key_id"]) == (70_000, 1, reader.access_key)
    assert trace["seconds"] > 0


def test_trace_and_response_of_denial_name_policy_kind(env, bucket, reader):
    response = refused(env.server.client(reader).delete_object, Bucket="explained", Key="a/key")
    because = "because no identity-based policy allows the s3:DeleteObject action"
    assert response["Error"]["Message"].endswith(because)
    _, trace = env.trace(response["ResponseMetadata"]["RequestId"])
    assert (trace["decision"], trace["code"]) == ("implicit deny", "AccessDenied")
    assert trace["why"] == "implicit deny: no identity-based policy allows it"


def test_a_trace_is_for_the_operators_account_and_its_own(env, bucket, reader):
    alice = account(env, "alice")
    wait_until(lambda: all(env.server.raw(alice).call("GET", "/").status == 200 for _ in range(6)))
    response = refused(env.server.client(alice).get_object, Bucket="explained", Key="a/key")
    assert response["Error"]["Message"] == "Access Denied"
    hers = response["ResponseMetadata"]["RequestId"]
    assert env.trace(hers, alice)[0] == 200
    others = env.server.client().list_buckets()["ResponseMetadata"]["RequestId"]
    assert env.trace(others)[0] == 200
    assert env.trace(others, alice)[0] == 404
    assert env.ask("GET", f"/v1/requests/{hers}", credentials=reader)[0] == 200
    assert env.ask("GET", "/v1/requests/%2e%2e", credentials=alice)[0] == 404


def test_simulated_decision_matches_real_request(env, bucket, reader):
    user = arn(env, "reader")
    question = {"principal": user, "action": "s3:GetObject", "resource": "arn:aws:s3:::explained/a/key"}
    status, document = env.ask("POST", "/v1/iam/simulate", question)
    assert (status, document["decision"], document["kind"], document["policy"]) == (200, "allowed", "inline", "p")
    assert (document["statement"], document["resource_policy"]) == ("Its", "none")
    assert document["considered"] == [{"kind": "inline", "name": "p"}]
    deletion = env.ask("POST", "/v1/iam/simulate", question | {"action": "s3:DeleteObject"})[1]
    assert (deletion["decision"], deletion["missing"]) == ("implicitDeny", "identity")
    served = refused(env.server.client(reader).delete_object, Bucket="explained", Key="a/key")
    assert deletion["message"] == served["Error"]["Message"]
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::explained/*"}
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    denied = env.ask("POST", "/v1/iam/simulate", question | {"resource_policy": policy})[1]
    assert (denied["decision"], denied["kind"], denied["resource_policy"]) == ("explicitDeny", "resource", "given")
    assert env.ask("POST", "/v1/iam/simulate", question | {"principal": "anonymous"})[1]["decision"] == "implicitDeny"


def test_simulation_reveals_only_decision_for_other_accounts(env, bucket):
    bob = account(env, "bob")
    root = {one["name"]: one["account_id"] for one in env.ask("GET", "/v1/accounts")[1]["accounts"]}
    question = {"action": "s3:GetObject", "resource": "arn:aws:s3:::explained/a/key"}
    mine = question | {"principal": f"arn:aws:iam::{root['bob']}:root"}
    document = env.ask("POST", "/v1/iam/simulate", mine, bob)[1]
    assert (document["decision"], document["message"], document["considered"]) == ("implicitDeny", "Access Denied", [])
    theirs = question | {"principal": arn(env, "reader")}
    assert env.ask("POST", "/v1/iam/simulate", theirs, bob)[0] == 404


def test_malformed_questions_are_refused(env, bucket):
    question = {"principal": "anonymous", "action": "s3:GetObject", "resource": "arn:aws:s3:::explained/k"}
    for wrong, status in (
        ({"principal": "arn:aws:iam::000000000000:user/x"}, 404),
        ({"principal": "nobody"}, 404),
        ({"action": "s3:Nothing"}, 400),
        ({"action": "s3:*"}, 400),
        ({"resource": "*"}, 400),
        ({"resource": "arn:aws:s3:::no-such-bucket"}, 404),
        ({"resource_policy": {"Statement": 1}}, 400),
        ({"session_policies": [{}] * 11}, 400),
        ({"context": {"k": [1]}}, 400),
    ):
        assert env.ask("POST", "/v1/iam/simulate", question | wrong)[0] == status, wrong


def test_every_admin_query_and_s3_call_is_in_the_audit_log_in_its_order(env, bucket, reader):
    names = [f"in-order-{number}" for number in range(5)]
    for name in names:
        env.ask("POST", "/v1/iam/users", {"username": name})
    env.ask("POST", "/v1/iam/users", {"username": names[0]})
    env.ask("GET", "/v1/accounts", credentials=reader)
    env.ask("GET", "/v1/accounts", credentials=Credentials("AKIAOPERATOROFAUDIT1", "wrong-secret"))
    keys = {"aws_access_key_id": reader.access_key, "aws_secret_access_key": reader.secret_key}
    sts = boto3.client("sts", endpoint_url=env.server.endpoint, region_name="us-east-1", **keys)
    asked = sts.get_caller_identity()["ResponseMetadata"]["RequestId"]
    got = env.server.client().head_object(Bucket="explained", Key="a/key")["ResponseMetadata"]["RequestId"]
    expected = {asked, got}
    wait_until(lambda: expected <= {line.get("request_id") for line in env.lines()})
    wait_until(lambda: any(line["code"] == "SignatureDoesNotMatch" for line in env.lines()))  # the last admin call
    lines = env.lines()
    made = [line for line in lines if line["action"] == "admin:CreateUser" and "in-order" in line["resource"]]
    assert [line["resource"].rpartition("/")[2] for line in made] == [*names, names[0]]
    assert [line["status"] for line in made] == [201] * 5 + [409]
    assert made[-1]["code"] == "EntityAlreadyExists"
    denied, unknown = [line for line in lines if line["action"] == "admin:ListAccounts" and line["status"] == 403][-2:]
    assert (denied["code"], denied["arn"]) == ("AccessDenied", arn(env, "reader"))
    assert (unknown["code"], unknown["arn"], unknown["account_id"]) == ("SignatureDoesNotMatch", "", "")
    by_id = {line["request_id"]: line for line in lines}
    assert (by_id[asked]["event"], by_id[asked]["action"]) == ("query", "sts:GetCallerIdentity")
    assert (by_id[got]["event"], by_id[got]["resource"]) == ("s3", "arn:aws:s3:::explained/a/key")
    wait_until(lambda: expected <= {line.get("request_id") for line in env.hook.lines})
    assert env.hook.tokens == {f"Bearer {TOKEN}"}


def test_rotated_log_file_is_recreated(env, bucket):
    aside = env.audit.with_suffix(".1")
    env.audit.rename(aside)
    asked = env.server.client().list_buckets()["ResponseMetadata"]["RequestId"]
    wait_until(lambda: env.audit.exists() and any(line["request_id"] == asked for line in env.lines()))
    assert asked not in aside.read_text()
    env.audit.write_text(aside.read_text() + env.audit.read_text())


def test_no_secret_is_in_traces_or_in_the_audit_log(env, bucket, reader):
    s3 = env.server.client()
    url = s3.generate_presigned_url("get_object", Params={"Bucket": "explained", "Key": "a/key"})
    asked = parse_qs(urlsplit(url).query)
    signature = next(values[0] for name, values in asked.items() if name.endswith("Signature"))
    assert browse(env.server, "GET", url.removeprefix(env.server.endpoint)).status == 200
    keys = {"aws_access_key_id": reader.access_key, "aws_secret_access_key": reader.secret_key}
    sts = boto3.client("sts", endpoint_url=env.server.endpoint, region_name="us-east-1", **keys)
    session = sts.get_session_token()["Credentials"]
    inside = Credentials(session["AccessKeyId"], session["SecretAccessKey"])
    env.server.client(inside, aws_session_token=session["SessionToken"]).get_object(Bucket="explained", Key="a/key")
    last = s3.list_buckets()["ResponseMetadata"]["RequestId"]
    env.trace(last)
    wait_until(lambda: any(line["request_id"] == last for line in env.lines()))
    texts = [env.audit.read_text(), json.dumps(env.hook.lines)]
    texts += [path.read_text() for path in (env.server.data_dir / "traces").iterdir()]
    assert len(texts) >= 3
    secrets = [OPERATOR.secret_key, reader.secret_key, session["SecretAccessKey"], session["SessionToken"]]
    for secret in [*secrets, signature, quote(signature, safe=""), TOKEN]:
        assert len(secret) > 5
        assert not any(secret in text for text in texts), secret[:4]


def test_a_webhook_that_hangs_stalls_no_request(env, bucket):
    env.hook.free.clear()
    env.hook.asked.clear()
    raw = env.server.raw()
    assert raw.call("GET", "/").status == 200
    assert env.hook.asked.wait(20)
    begun = time.monotonic()
    responses = [raw.call("GET", "/") for _ in range(20)]
    spent = time.monotonic() - begun
    env.hook.free.set()
    assert [response.status for response in responses] == [200] * 20
    assert spent < 5.0
    last = responses[-1].headers["x-amz-request-id"]
    assert eventually(lambda: any(line["request_id"] == last for line in env.hook.lines))


def test_killed_server_leaves_complete_lines_and_resumes_logging(env, bucket):
    env.server.client().list_buckets()
    for pid in env.server.pids():
        assert pid > 1
    env.server.kill()
    before = env.lines()
    env.server.start()
    asked = env.server.client().list_buckets()["ResponseMetadata"]["RequestId"]
    wait_until(lambda: any(line["request_id"] == asked for line in env.lines()))
    assert env.lines()[: len(before)] == before
