"""Two gateways and another ZapFS: moving in, replication, tiers and events continue when the gateway that works on them
is killed, and each gateway serves what another one did. One cluster for all."""

import http.server
import os
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import quote

import pymysql
import pytest

from app.cli.admin.client import AdminClient, AdminCredentials, RequestRefused
from app.cli.serve.local_cluster import ClusterSize, database_port
from app.cli.serve.role_plan import GATEWAY
from app.core.snapshot_rules import SCHEDULES_CONFIG, Schedule, schedules_document
from tests.chaos.cluster.under_test import GRACE_SECONDS, ClusterUnderTest
from tests.chaos.replication import client_of
from tests.support.bucket_contents import stacks
from tests.support.refusals import refusal
from tests.support.remotes.replication_rules import rules
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.cluster

KEY = "Ümläute & <K>/1 +%\n😀.txt"
HOOK = "arn:aws:sqs:us-east-1:000000000000:hook"
UNTIL = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)  # counted from the collection of the tests
SHAPE = ClusterSize(managers=1, gateways=2, hosts=1, devices=1)
SETTINGS = {GATEWAY: {"gc_grace_s": GRACE_SECONDS, "gc_interval_s": 1}}


class Site:
    """The cluster. `s3`: a client of each gateway."""

    def __init__(self, cluster: ClusterUnderTest) -> None:
        self.cluster = cluster
        self.names = cluster.names(GATEWAY)
        self.s3 = [client_of(port, cluster.credentials) for _, port in cluster.gateways()]

    def ask(self, number: int, method: str, path: str, content: dict[str, Any] | None = None) -> Any:
        """The operations address of a gateway."""
        host, port = self.cluster.member(self.names[number]).bind("ops_bind")
        keys = AdminCredentials(self.cluster.credentials.access_key, self.cluster.credentials.secret_key)
        return AdminClient(f"http://{host}:{port}", keys, "us-east-1").request(method, path, content)

    def database(self, statement: str, *values: object) -> Any:
        plan = self.cluster.cluster.plan
        place = {"host": "127.0.0.1", "port": database_port(plan), "user": "zapfs", "database": "zapfs"}
        with closing(pymysql.connect(**place, password=plan.kept["database_password"], autocommit=True)) as connection:
            cursor = connection.cursor()
            cursor.execute(statement, values)
            return cursor.fetchall()

    def let_first_work(self, *leases: str) -> None:
        """Let the first gateway work on these from now on."""
        for lease in leases:
            expires_ms = int(time.time() * 1000) + 120_000
            values = lease, self.names[0], expires_ms
            self.database("REPLACE INTO lease (name, holder, expires_ms) VALUES (%s, %s, %s)", *values)

    def holders(self, *leases: str) -> list[str]:
        """The names of the gateways that work on these."""
        return [self.database("SELECT holder FROM lease WHERE name = %s", lease)[0][0] for lease in leases]

    def kill_first(self) -> None:
        """Kill the first gateway, and let its leases end, as they do after a minute."""
        self.cluster.kill(self.names[0])
        self.database("UPDATE lease SET expires_ms = 0 WHERE holder = %s", self.names[0])


@pytest.fixture(scope="module")
def heard() -> Iterator[tuple[str, list[bytes]]]:
    """The URL of a webhook, and what it got."""
    got: list[bytes] = []

    class Hook(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            got.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_: Any) -> None: ...

    serving = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Hook)
    threading.Thread(target=serving.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{serving.server_port}/", got
    serving.shutdown()
    serving.server_close()


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory, server: Server, heard: tuple[str, list[bytes]]) -> Iterator[Site]:
    """Only the second gateway knows the webhook, as while settings are rolled out."""
    made = ClusterUnderTest(tmp_path_factory.mktemp("remotes") / "cluster", SHAPE, SETTINGS)
    with made.member("gateway-2").config.open("a") as settings:
        settings.write(f'notification_targets = ["{HOOK} {heard[0]}"]\n')
    with made as cluster:
        yield Site(cluster)


@pytest.fixture(scope="module")
def other(site: Site, server: Server) -> str:
    """The name of the other ZapFS as a remote, which was added this moment."""
    keys = {"access_key": server.credentials.access_key, "secret_key": server.credentials.secret_key}
    site.cluster.ask("POST", "/v1/remotes", {"name": "other", "url": server.endpoint, **keys})
    return "other"


def fill(s3: Any, name: str) -> list[tuple[Any, ...]]:
    """Make a bucket with versions, a delete marker, tags and a lock; its versions."""
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    for number in range(40):
        s3.put_object(Bucket=name, Key=f"k/{number:02}", Body=os.urandom(20_000), Tagging="a=%C3%BC")
    s3.put_object(Bucket=name, Key=KEY, Body=b"first")
    s3.delete_object(Bucket=name, Key=KEY)
    s3.put_object(Bucket=name, Key=KEY, Body=b"second", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=UNTIL)
    return stacks(s3, name)


def test_migration_and_replication_resume_after_their_gateway_is_killed(site: Site, s3: Any, other: str) -> None:
    one, two = site.s3
    before, migration = fill(s3, "moving-in"), "/v1/migrations/moving"
    leases = "migration/moving", f"replication {other}"
    site.let_first_work(*leases)
    site.ask(1, "POST", "/v1/migrations", {"name": "moving", "remote": other, "buckets": ["moving-in"]})
    for client in (s3, one):
        client.create_bucket(Bucket="both-sites", ObjectLockEnabledForBucket=True)
    two.put_bucket_replication(Bucket="both-sites", ReplicationConfiguration=rules(f"arn:aws:s3:{other}::both-sites"))
    for client in site.s3:
        assert stacks(client, "moving-in") == before
        assert client.get_object(Bucket="moving-in", Key=KEY)["Body"].read() == b"second"
    for number in range(10):
        site.s3[number % 2].put_object(Bucket="both-sites", Key=f"k{number}", Body=os.urandom(20_000))
        site.s3[number % 2].put_object(Bucket="moving-in", Key=f"k/0{number}", Body=b"mine")
    site.kill_first()
    two.delete_object(Bucket="moving-in", Key="k/10")
    two.delete_object(Bucket="both-sites", Key="k0")
    s3.put_object(Bucket="moving-in", Key="late", Body=b"late")
    assert eventually(lambda: site.holders(*leases) == [site.names[1]] * 2), site.cluster.tails()
    site.cluster.restart(site.names[0])
    assert eventually(lambda: stacks(s3, "both-sites") == stacks(two, "both-sites")), site.cluster.tails()
    assert eventually(lambda: site.ask(1, "GET", migration)["buckets"][0]["passes"]), site.cluster.tails()

    site.cluster.wait_ready(*site.names)
    site.ask(0, "POST", f"{migration}/finish", {"force": False})
    assert eventually(lambda: site.ask(1, "GET", migration)["state"] == "finished"), site.cluster.tails()
    (report,) = site.ask(0, "POST", f"{migration}/verify")["buckets"]
    assert (report["missing"], report["different"], report["same"]) == (0, 0, len(before) + 1)
    here, ids = stacks(one, "moving-in"), {row[3] for row in before}
    assert here == stacks(two, "moving-in")
    assert [row[3:] for row in here if row[3] in ids] == [row[3:] for row in before]
    assert {one.get_object(Bucket="moving-in", Key=f"k/0{number}")["Body"].read() for number in range(10)} == {b"mine"}
    for number in range(2):
        (route,) = site.ask(number, "GET", "/v1/replication?bucket=both-sites")["routes"]
        assert (route["waiting"], route["lag_s"], route["failed"]) == (0, 0, 0)


def test_a_tier_is_used_through_every_gateway(site: Site, s3: Any, other: str) -> None:
    one, two = site.s3
    data = os.urandom(300_000)
    for name in ("frozen", "cold"):
        s3.create_bucket(Bucket=f"cluster-{name}")
        tier = {"storage_class": name.upper(), "remote": other, "bucket": f"cluster-{name}"}
        site.ask(0, "POST", "/v1/tiers", {**tier, "archive": name == "frozen"})
    one.create_bucket(Bucket="tiered")
    two.put_object(Bucket="tiered", Key=KEY, Body=data, StorageClass="FROZEN")
    one.put_object(Bucket="tiered", Key="cold", Body=data, StorageClass="COLD")
    there = lambda: [s3.list_objects_v2(Bucket=f"cluster-{name}")["KeyCount"] for name in ("frozen", "cold")]  # noqa: E731
    assert eventually(lambda: there() == [1, 1]), site.cluster.tails()
    assert eventually(lambda: refusal(one.get_object, Bucket="tiered", Key=KEY) == "InvalidObjectState")
    assert two.get_object(Bucket="tiered", Key="cold", Range="bytes=100-199")["Body"].read() == data[100:200]
    two.restore_object(Bucket="tiered", Key=KEY, RestoreRequest={"Days": 1})
    assert eventually(lambda: 'ongoing-request="false"' in one.head_object(Bucket="tiered", Key=KEY)["Restore"])
    assert one.get_object(Bucket="tiered", Key=KEY)["Body"].read() == data
    two.delete_object(Bucket="tiered", Key="cold")
    one.delete_object(Bucket="tiered", Key=KEY)
    assert eventually(lambda: there() == [0, 0]), site.cluster.tails()


def test_events_reach_a_target_that_only_one_gateway_knows(site: Site, heard: tuple[str, list[bytes]]) -> None:
    rule = {"QueueConfigurations": [{"QueueArn": HOOK, "Events": ["s3:ObjectCreated:*"]}]}
    site.s3[0].create_bucket(Bucket="noisy")
    site.s3[1].put_bucket_notification_configuration(Bucket="noisy", NotificationConfiguration=rule)
    site.let_first_work("notifications")
    for client in site.s3:
        client.put_object(Bucket="noisy", Key="k", Body=b"")
    assert eventually(lambda: b"".join(heard[1]).count(b'"noisy"') >= 2), site.cluster.tails()


def test_snapshots_wait_for_every_gateway_and_are_served_by_each(site: Site) -> None:
    path, now_ms = "/v1/buckets/undone/snapshots", int(time.time() * 1000)
    site.s3[0].create_bucket(Bucket="undone")
    for key in "ab":
        site.s3[0].put_object(Bucket="undone", Key=key, Body=b"old")
    site.database(
        "INSERT INTO note (name, document) VALUES ('reads/cut-off', %s)", f"{now_ms} {now_ms}"
    )  # as 0.2.0 writes it
    with pytest.raises(RequestRefused, match="does not support snapshots: cut-off"):
        site.ask(0, "POST", path, {"name": "one"})

    late = schedules_document([Schedule(3_600_000, 3_600_000, since_ms=now_ms - 3_600_000)])
    site.database(
        "INSERT INTO bucket_config (bucket_id, kind, name, document) "
        "SELECT bucket_id, %s, '', %s FROM bucket WHERE name = 'undone'",
        SCHEDULES_CONFIG,
        late,
    )
    assert eventually(lambda: "overdue for bucket undone" in str(site.cluster.status()["warnings"]), 120)
    assert eventually(lambda: site.ask(0, "GET", "/v1/snapshots")["overdue"] == 1, 120)

    site.ask(1, "DELETE", "/v1/older-gateways/cut-off")
    alias = site.ask(0, "POST", path, {"name": "one"})["alias"]
    for key in "ab":
        site.s3[1].delete_object(Bucket="undone", Key=key)
    assert [client.get_object(Bucket=alias, Key="a")["Body"].read() for client in site.s3] == [b"old"] * 2
    first = site.ask(0, "GET", f"{path}/one/diff?limit=1")
    second = site.ask(1, "GET", f"{path}/one/diff?after={quote(first['next'])}")
    assert [each["key"] for each in first["changes"] + second["changes"]] == ["a", "b"]
