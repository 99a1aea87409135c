"""A cluster of `zapfs node` survives a lost machine and a power failure, and can begin as a server."""

import os
import re
import signal
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from app.adapters.cluster.joining import TokenText
from app.cli.serve.role_processes import is_ready
from app.core.cluster.machines import BLOB_PORT
from tests.bench.layouts.costs import kind_of
from tests.support.cluster.node_machines import SECONDS_MAX, guide_script, node_machines, page_block
from tests.support.server import ROOT, Server, sdk_client
from tests.support.waiting import wait_until
from tests.support.wire.signer import Credentials

BODY = os.urandom(300_000)
pytestmark = pytest.mark.timeout(3 * SECONDS_MAX)


@contextmanager
def balancer(directory):
    (directory / "haproxy.cfg").write_text(page_block("haproxy").replace("10.0.0.", "127.0.0.1"))
    with subprocess.Popen(["haproxy", "-db", "-f", directory / "haproxy.cfg"]) as process:
        try:
            yield
        finally:
            process.kill()


def upload_through_balancer(directory, keys):
    access_key, secret_key = keys
    credentials = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key}
    with balancer(directory):
        wait_until(lambda: is_listening(9000))
        client = sdk_client("s3", endpoint_url="http://127.0.0.1:9000", region_name="us-east-1", **credentials)
        client.create_bucket(Bucket="first")
        client.upload_file("/usr/bin/bash", "first", "bash")


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def read(client, bucket, key):
    return client.get_object(Bucket=bucket, Key=key)["Body"].read()


def assert_own_copy_is_read(machine, keys):
    """Also while its file host hangs, and again after that was killed."""
    client, body = machine.s3(*keys), os.urandom(4 << 20)
    bodies = {"own": body, "unread": body[::-1]}
    for key, content in bodies.items():
        client.put_object(Bucket="first", Key=key, Body=content)

    def is_read_without_tcp(key="own"):
        before = blob_bytes(machine)
        assert read(client, "first", key) == bodies[key]
        return blob_bytes(machine) - before < len(body) // 4

    wait_until(is_read_without_tcp, SECONDS_MAX, describe=machine.log_tail)
    workers = [pid for pid in machine.pids() if kind_of(pid) == "file host workers"]
    for pid in workers:
        os.kill(pid, signal.SIGSTOP)
    assert not is_read_without_tcp("unread")
    for pid in workers:
        os.kill(pid, signal.SIGKILL)
    wait_until(lambda: is_read_without_tcp("unread"), SECONDS_MAX, describe=machine.log_tail, interval_s=1)
    machine.wait_highly_available("a", "b", "c")


def blob_bytes(machine):
    """What its gateway's workers have received from file hosts over the TCP connections that are open."""
    workers = {pid for pid in machine.pids() if kind_of(pid) == "gateway workers"}
    listing = subprocess.check_output(["ss", "-tnpiO", f"dport = :{BLOB_PORT}"], text=True)
    found = re.findall(r"pid=(\d+).* bytes_received:(\d+)", listing)
    return sum(int(count) for pid, count in found if int(pid) in workers)


def test_readme_has_the_commands_of_the_manual():
    lines = [line.partition("#")[0].strip() for line in (ROOT / "README.md").read_text().splitlines()]
    expected = [guide_script(step).strip() for step in ("init", "join")]
    assert [line for line in lines if line.startswith("zapfs node ")] == expected


@pytest.mark.cluster
def test_three_commands_give_a_highly_available_cluster(tmp_path):
    with node_machines(tmp_path) as create:
        a, b, c = create("a", 11), create("b", 12), create("c", 13)
        a.enrol("node", "init")
        a.wait_ready()
        tokens, keys = a.printed_tokens(), a.root_credentials().values()
        assert "\na must not fail: " in a.output("admin", "node", "list")
        for machine, token in zip((b, c), tokens, strict=True):
            machine.enrol("node", "join", token)
        a.wait_highly_available("a", "b", "c")
        assert "machines    any one machine may fail" in b.output("admin", "cluster", "status")

        late = create("d", 14)
        late.enrol("node", "join", tokens[0])
        assert late.process.wait(SECONDS_MAX) == 1
        assert "the token was already used by b at 127.0.0.12" in late.log.read_text()
        assert not late.directory.root.exists()

        def audited():
            text = a.output("admin", "audit", "search", "--resource", TokenText.decode(tokens[0]).token_id)
            return text.count("admin:AddJoinToken"), text.count("admin:JoinMachine")

        wait_until(lambda: audited() == (1, 2), SECONDS_MAX, describe=audited, interval_s=1)  # one join was refused

        b.config.write_text(f"{b.config.read_text()}regio = 1\n")
        b.output("admin", "node", "restart", "b")
        wait_until(lambda: "b: cannot restart until" in a.output("admin", "node", "list"), SECONDS_MAX, interval_s=2)
        b.output("admin", "node", "restart", "--cancel", "--wait")
        b.config.write_text(b.config.read_text().removesuffix("regio = 1\n"))

        upload_through_balancer(tmp_path, keys)
        assert_own_copy_is_read(b, keys)

        a.kill()
        wait_until(lambda: b.listing().get("must_not_fail") == ["b", "c"], SECONDS_MAX, interval_s=2)
        wait_until(lambda: is_ready((b.address, 8085)), SECONDS_MAX, describe=b.log_tail)
        b.s3(*keys).put_object(Bucket="first", Key="without-a", Body=BODY)
        assert read(c.s3(*keys), "first", "bash") == Path("/usr/bin/bash").read_bytes()

        c.signal_all(signal.SIGSTOP)
        for machine in (b, c):
            machine.kill()
        for machine in (a, b, c):
            machine.boot()
        for machine in (a, b, c):
            machine.wait_ready()
        assert read(a.s3(*keys), "first", "without-a") == BODY


@pytest.mark.cluster
def test_server_becomes_the_first_machine_without_copying_object_data(tmp_path):
    keys = Credentials("AKIAFIRSTNODEFIRSTNO", "secret-of-the-server-012345678901234")
    with node_machines(tmp_path) as create:
        a = create("a", 11)
        with Server(tmp_path / "server", workers=1, credentials=keys, arguments=["--devices", str(a.device)]) as server:
            server.client().create_bucket(Bucket="moved")
            server.client().put_object(Bucket="moved", Key="large", Body=BODY)
            server.stop()
        segments = {path: path.stat().st_ino for path in a.device.rglob("*") if path.parent.name == "segments"}
        a.enrol("node", "init", "--from-server", str(tmp_path / "server"))
        a.wait_ready()
        assert read(a.s3(keys.access_key, keys.secret_key), "moved", "large") == BODY
        assert not (a.directory.root / "manager/secrets/root-credentials").exists()
        assert segments
        assert segments == {path: path.stat().st_ino for path in segments}
        assert a.output("node", "token").startswith("zapfs1-")
        a.process.terminate()
        assert a.process.wait(SECONDS_MAX) == 0
