"""Live activity, on a real server: history, recent requests, audit log, background work; also after a restart."""

import json
from urllib.parse import quote

import pytest
from botocore.exceptions import ClientError

from tests.support.admin_api import ask
from tests.support.server import Server
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

NAME = 'ü/<b>"a"\'%2F\n😀'


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    root = tmp_path_factory.mktemp("live")
    environment = {"ZAPFS_AUDIT_FILE": str(root / "audit.log")}
    with Server(root / "data", dev=True, environment=environment) as server:
        s3 = server.client()
        s3.create_bucket(Bucket="photos")
        s3.put_object(Bucket="photos", Key=NAME, Body=b"x" * 5_000)
        s3.get_object(Bucket="photos", Key=NAME)["Body"].read()
        with pytest.raises(ClientError):
            s3.get_object(Bucket="photos", Key="missing")
        yield server


def get(served, path, **query):
    text = "&".join(f"{name}={quote(str(value), '')}" for name, value in query.items())
    return ask(served, "GET", f"/v1/{path}" + (f"?{text}" if text else ""))


def counted(served, last):
    """Requests, refused ones and bytes sent of all reads in the history."""
    _, history = get(served, "history", last=last)
    reads = history["operations"]["read"]
    return [sum(reads[name]) for name in ("requests", "refused", "sent_bytes")]


def test_the_history_counts_requests_and_outlives_a_restart(served):
    wait_until(lambda: counted(served, "5m")[:2] == [2, 1])
    before = counted(served, "24h")
    assert before[2] >= 5_000
    served.stop()
    served.start()
    served.client().get_object(Bucket="photos", Key=NAME)["Body"].read()
    wait_until(lambda: counted(served, "24h")[0] == 3)
    _, history = get(served, "history", last="5m")
    latencies = [sum(step) for step in history["operations"]["read"]["latencies"]]
    assert latencies == history["operations"]["read"]["requests"]
    assert max(history["covered_s"]) <= 2 * history["step_s"]
    assert min(history["free_bytes"]) > 0


def test_requests_are_listed_with_their_stages(served):
    def listed(**query):
        return [
            (one["operation"], one["key"], one["status"]) for one in get(served, "requests", **query)[1]["requests"]
        ]

    wait_until(lambda: listed(status="error", bucket="photos") == [("GetObject", "missing", 404)])
    assert listed(prefix="ü/<b>", operation="PutObject") == [("PutObject", NAME, 200)]
    [put] = get(served, "requests", operation="PutObject")[1]["requests"]
    assert put["stages"]
    assert put["seconds"] >= max(put["stages"].values())
    reads = get(served, "requests", operation="GetObject", status="200")[1]["requests"]
    assert reads
    assert all(one["stages"].keys() == {"read", "send"} for one in reads)


def test_an_account_sees_its_own_requests_and_nothing_of_the_node(served):
    _, made = ask(served, "POST", "/v1/accounts", b'{"name": "alice"}')
    alice = Server(
        served.data_dir,
        s3_port=served.s3_port,
        admin_port=served.admin_port,
        credentials=Credentials(made["access_key"], made["secret_key"]),
    )
    wait_until(lambda: alice.raw(alice.credentials).call("GET", "/").status == 200)
    wait_until(lambda: {one["operation"] for one in get(alice, "requests")[1]["requests"]} == {"ListBuckets"})
    assert {one["account_id"] for one in get(alice, "requests")[1]["requests"]} == {made["account_id"]}
    own = get(served, "requests", account="alice")[1]["requests"]
    assert {one["account_id"] for one in own} == {made["account_id"]}
    for path in ("history", "usage", "audit", "work", "requests?account=root"):
        assert get(alice, path)[1]["error"] == "AccessDenied", path
    assert get(alice, "buckets/photos/usage")[1]["error"] == "NoSuchBucket"


def test_the_size_of_a_bucket_is_shown_up_to_now(served):
    _, usage = get(served, "buckets/photos/usage")
    assert (usage["steps"][-1]["objects"], usage["steps"][-1]["bytes"]) == (1, 5_000)
    assert get(served, "usage", last="30d")[0] == 200


def test_the_audit_log_is_searched(served):
    get(served, "kms/keys")
    wait_until(lambda: get(served, "audit", action="ListKmsKeys")[1]["lines"])
    status, found = get(served, "audit", action="listkms", caller="root", limit=1)
    assert (status, found["kept"], found["lines"][0]["action"]) == (200, "file", "admin:ListKmsKeys")
    assert get(served, "audit", older="another-node/1.1")[1]["lines"] == []
    assert get(served, "audit", older=f"another-node/1.1,{found['older']}")[1]["lines"]
    assert get(served, "audit", action="ListKmsKeys", changes="true")[1]["lines"] == []
    assert get(served, "audit", action="ListKmsKeys", since="2999-01-01")[1]["lines"] == []


def test_background_work_is_shown_with_its_backlog(served):
    def tasks():
        return {one["name"]: one for one in get(served, "work")[1]["tasks"]}

    wait_until(lambda: tasks()["notifications"]["runs"])
    shown = tasks()
    assert shown["gc"]["counts"].keys() == {"waiting_contents", "waiting_chunks", "unfinished_uploads"}
    assert [one["error"] for one in shown.values() if one["failures"]] == []
    assert "log" not in shown


@pytest.mark.parametrize(
    ("path", "query"),
    [
        ("history", {"last": "0"}),
        ("history", {"last": "9999d"}),
        ("history", {"last": "\u0661d"}),
        ("requests", {"limit": "1001"}),
        ("requests", {"status": "40"}),
        ("requests", {"slower": "nan"}),
        ("requests", {"order": "random"}),
        ("requests", {"before": "yesterday"}),
        ("audit", {"since": "10000-01-01"}),
        ("audit", {"older": "1"}),
        ("audit", {"older": "/1.1"}),
        ("audit", {"changes": "yes"}),
    ],
)
def test_a_wrong_parameter_is_named(served, path, query):
    status, response = get(served, path, **query)
    assert (status, response["error"]) == (400, "InvalidRequest")
    assert next(iter(query)) in response["message"] or "repeat the search" in response["message"]


def test_the_commands_print_tables_that_a_terminal_can_show(served):
    shown = served.admin("requests", "list", "--operation", "PutObject")
    assert 'photos/ü/<b>"a"\'%2F\\n😀' in shown
    assert "REQUESTS/S" in served.admin("history", "--last", "1h")
    assert "garbage" not in served.admin("work")
    assert json.loads(served.admin("audit", "search", "--changes", "--limit", "1", "--json"))["kept"] == "file"
