"""A gateway that is cut off from the managers stops serving soon after a key is revoked."""

import json
import subprocess
from collections.abc import Callable

import pytest

from app.cli.serve.local_cluster import ClusterSize
from tests.chaos.cluster.links import BREAK
from tests.chaos.cluster.under_test import ClusterUnderTest
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.waiting import wait_until
from tests.support.wire.connection import Answer, RawClient
from tests.support.wire.signer import Credentials, Signer

LIMIT_SECONDS = 15


def run_admin(cluster: ClusterUnderTest, endpoint: str, *words: str) -> "subprocess.CompletedProcess[str]":
    keys = cluster.credentials
    environment = clean_environment(ZAPFS_ACCESS_KEY=keys.access_key, ZAPFS_SECRET_KEY=keys.secret_key)
    command = [*ZAPFS, "admin", *words, "--json", "--endpoint", endpoint]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


def admin(cluster: ClusterUnderTest, *words: str) -> tuple[str, str]:
    """Standard output and standard error of a command that succeeds."""
    done = run_admin(cluster, cluster.member("manager-1").settings["admin_bind"], *words)
    assert done.returncode == 0, done.stderr
    return done.stdout, done.stderr


def unsigned(address: tuple[str, int], method: str, target: Callable[[str], str], form: bytes = b"") -> Answer:
    """A request without an Authorization header. `target` gets the Host header."""
    with RawClient(*address, Credentials("", "")).connect() as connection:
        headers = {"content-type": "application/x-www-form-urlencoded", "content-length": str(len(form))}
        connection.send_head(method, target(connection.authority), {"host": connection.authority} | headers)
        connection.send_tolerant(form)
        return connection.answer(method)


def assert_refuses_every_api(cluster: ClusterUnderTest, keys: Credentials) -> None:
    s3 = cluster.gateways()[1]
    responses = [
        cluster.raw(1).call("GET", "/"),
        unsigned(s3, "GET", lambda host: Signer(keys).presign("GET", "/bucket/key", {"host": host})),
        unsigned(s3, "GET", lambda _: "/bucket/key"),
        unsigned(s3, "POST", lambda _: "/", b"Action=AssumeRoleWithWebIdentity&Version=2011-06-15"),
        unsigned(s3, "POST", lambda _: "/", b"Action=ListUsers&Version=2010-05-08"),
    ]
    for response in responses:
        assert (response.status, response.code) == (503, "ServiceUnavailable"), response
        assert b"use another gateway" in response.body
    ready_at = cluster.member("gateway-2").ready_at
    assert "control_state_outdated" in unsigned(ready_at, "GET", lambda _: "/ready").headers["x-zapfs-conditions"]
    done = run_admin(cluster, cluster.member("gateway-2").settings["ops_bind"], "bucket", "list")
    assert (done.returncode, "use another gateway" in done.stderr) == (3, True), done.stderr


@pytest.mark.cluster
def test_cut_off_gateway_is_named_stops_serving_and_resumes_with_the_state(tmp_path):
    with ClusterUnderTest(tmp_path / "cluster", ClusterSize(managers=1, gateways=2, hosts=1, devices=1)) as cluster:
        assert admin(cluster, "user", "create", "alice")[1] == ""
        created = json.loads(admin(cluster, "key", "create", "alice")[0])
        keys = Credentials(created["access_key"], created["secret_key"])
        connected, cut_off = (RawClient(*address, keys) for address in cluster.gateways())
        wait_until(lambda: cut_off.call("GET", "/").code == "AccessDenied")

        cluster.links.part(["gateway-2"], ["manager-1"], BREAK)
        _, warning = admin(cluster, "key", "delete", "alice", keys.access_key)
        assert "have not confirmed it: gateway-2." in warning
        assert connected.call("GET", "/").code == "InvalidAccessKeyId"
        cluster.kill("manager-1")
        ready_at = cluster.member("gateway-2").ready_at
        # A worker that was idle refuses requests earlier than /ready fails.
        wait_until(
            lambda: cut_off.call("GET", "/").status == unsigned(ready_at, "GET", lambda _: "/ready").status == 503,
            LIMIT_SECONDS,
        )
        assert_refuses_every_api(cluster, keys)
        assert cluster.raw(0).call("PUT", "/without-managers").status == 200

        cluster.links.repair()
        cluster.restart("manager-1")
        wait_until(lambda: cut_off.call("GET", "/").code == "InvalidAccessKeyId")
        cluster.wait_ready("gateway-2")
