"""A gateway that starts before its database waits and responds with 503, unless waiting cannot help."""

import base64
import signal
import socket
import subprocess
from contextlib import closing, contextmanager

import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_errors import MachineExcluded
from app.adapters.metadata.mysql_outages import describe_outage
from app.cli.serve.probes import Probe
from app.core.errors import Unavailable
from app.runtime.local_http import connect_locally
from tests.support import sql_server
from tests.support.certificates import certificate
from tests.support.ports import free_port
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster
SECRET = base64.b64encode(bytes(range(32))).decode()


class Gateway:
    """It has no managers."""

    def __init__(self, root, url, encrypted):
        self.s3, self.operations = (("127.0.0.1", free_port()) for _ in range(2))
        self.encrypted = encrypted
        self.log = root / "log"
        settings = {"node_id": "one", "cluster_secret": SECRET, "iam_master_key": SECRET, "metadata_url": url}
        settings |= {"data_dir": str(root / "data"), "managers": f"127.0.0.1:{free_port()}", "workers": "1"}
        settings |= {"s3_bind": f"127.0.0.1:{self.s3[1]}", "ops_bind": f"127.0.0.1:{self.operations[1]}"}
        if encrypted:
            certificate(root / "own.pem")
            (root / "own.pem").chmod(0o600)
            settings |= {"tls_certificates": str(root / "own.pem"), "tls_listeners": "s3,operations"}
        environment = clean_environment(**{f"ZAPFS_{name.upper()}": value for name, value in settings.items()})
        with self.log.open("wb") as log:
            self.process = subprocess.Popen([*ZAPFS, "metadata"], cwd=ROOT, env=environment, stdout=log, stderr=log)

    def wait_for_reason(self, text):
        def has_reason():
            assert self.process.poll() is None, self.log.read_text()
            reason = Probe(self.operations, "/ready", self.encrypted).reason()
            return text in reason and reason

        return wait_until(has_reason, 60, describe=self.log.read_text)

    def request(self, method, body=None):
        with closing(connect_locally(self.s3, 30, encrypted=self.encrypted)) as connection:
            connection.request(method, "/bucket/key", body)
            response = connection.getresponse()
            return response.status, response.read()


@contextmanager
def gateway(root, url, *, encrypted=False):
    started = Gateway(root, url, encrypted)
    try:
        yield started
    finally:
        started.process.terminate()
        started.process.wait(60)


@pytest.fixture(scope="module")
def database():
    """With a TCP port, and a user with a password."""
    port = free_port()
    server = sql_server.Mariadb("--skip-networking=0", "--bind-address=127.0.0.1", f"--port={port}")
    server.address = f"127.0.0.1:{port}"
    try:
        server.start()
        server.make()
        run_sql(server, "CREATE DATABASE unmigrated; GRANT ALL ON *.* TO gateway@'127.0.0.1' IDENTIFIED BY 'right'")
        yield server
    finally:
        server.end()


def run_sql(server, statements):
    with mysql.cursor(mysql.parse_mysql_url(server.url())) as cursor:
        for statement in statements.split("; "):
            cursor.execute(statement)


@pytest.mark.parametrize("encrypted", [False, True])
def test_gateway_responds_while_it_waits_and_stops_on_a_signal(tmp_path, encrypted):
    with gateway(tmp_path, f"mysql://gateway:right@127.0.0.1:{free_port()}/zapfs", encrypted=encrypted) as waiting:
        assert "127.0.0.1" not in waiting.wait_for_reason("the database is unreachable")
        assert Probe(waiting.operations, "/health", encrypted).reason() is None
        with socket.create_connection(waiting.s3):  # an idle client
            for status, body in waiting.request("GET"), waiting.request("PUT", bytes(20_000_000)):
                assert (status, b"<Code>ServiceUnavailable</Code>" in body) == (503, True)
        assert waiting.request("HEAD") == (503, b"")
        waiting.process.send_signal(signal.SIGTERM)
        assert waiting.process.wait(60) == 0
        assert "waiting for the database: " in waiting.log.read_text()


@pytest.mark.parametrize("has_others", [False, True])
def test_gateway_continues_its_start_when_the_database_has_a_writer(tmp_path, database, has_others):
    others = f",127.0.0.1:{free_port()}" if has_others else ""
    run_sql(database, "SET GLOBAL read_only = ON")
    with gateway(tmp_path, f"mysql://gateway:right@{database.address}{others}/zapfs") as waiting:
        try:
            waiting.wait_for_reason("no database server accepts writes")
        finally:
            database.kill(signal.SIGTERM)
            database.start()
        waiting.wait_for_reason("no manager has responded")


@pytest.mark.parametrize(
    ("url", "code", "message"),
    [
        ("gateway:wrong@{server}/zapfs", 1, "Access denied"),
        ("gateway:wrong@{server},{stopped}/zapfs", 1, "Access denied"),
        ("gateway:right@{server}/missing", 1, "Create the database"),
        ("gateway:right@{server}/unmigrated", 1, "run zapfs migrate"),
        ("gateway:right@{stopped},{server}/zapfs", 1, "wsrep_on must be ON"),
        ("gateway:right@{server}/zapfs?ca={root}/missing.pem", 1, "missing.pem"),
        ("gateway:right@{server}", 2, "must be mysql://"),
    ],
)
def test_a_mistake_ends_the_start(tmp_path, database, url, code, message):
    url = url.format(server=database.address, stopped=f"127.0.0.1:{free_port()}", root=tmp_path)
    with gateway(tmp_path, f"mysql://{url}") as refused:
        wait_until(lambda: refused.process.poll() is not None or "waiting for" in refused.log.read_text(), 60)
        assert (refused.process.poll(), message in refused.log.read_text()) == (code, True), refused.log.read_text()


def test_an_untrusted_certificate_is_no_outage(tmp_path):
    for name in "own", "other":
        certificate(tmp_path / f"{name}.pem")
    server = sql_server.Mariadb(f"--ssl-cert={tmp_path}/own.pem", f"--ssl-key={tmp_path}/own.pem")
    try:
        server.start()
        address = mysql.parse_mysql_url(f"{server.url('mysql')}&ca={tmp_path}/other.pem")
        with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED") as refusal:
            mysql.connect(address)
        assert describe_outage(refusal.value, address) == ""
    finally:
        server.end()


def test_an_exclusion_is_an_outage():
    assert "excluded" in describe_outage(MachineExcluded("a: mtu"), mysql.parse_mysql_url("mysql://u@a,b/zapfs"))
