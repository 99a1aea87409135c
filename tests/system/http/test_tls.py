"""`zapfs server` with certificates: every address, renewal during a download, and its own machine's `zapfs admin`."""

import re
import subprocess
import sys
import time
from dataclasses import dataclass, field

import pytest
from cryptography import x509

from tests.support.certificates import Authority
from tests.support.server import ROOT, Server, clean_environment, temporary_directory
from tests.support.wire.connection import Answer
from tests.support.wire.signer import Credentials
from tests.support.wire.tls import TlsClient

KEYS = Credentials("AKIATLSTLSTLSTLSTLS0", "tls-secret-tls-secret-tls-secret-tls-se0")
NAMES = ("s3.zapfs.test", "admin.zapfs.test")
METRICS_TOKEN = "a-token-for-prometheus"
BODY = bytes(range(256)) * 4096 * 32  # more than the socket buffers of both sides take
TAKEN_OVER_SECONDS_MAX = 30.0


@dataclass(slots=True)
class TlsServer(Server):
    """A server with a certificate for each name. None of them is for a loopback address."""

    authority: Authority = field(kw_only=True)

    def __post_init__(self) -> None:
        files = [self.renew(name) for name in NAMES]
        self.credentials = KEYS
        self.environment = {
            "ZAPFS_TLS_CERTIFICATES": ",".join(str(certificate) for certificate, _ in files),
            "ZAPFS_TLS_KEYS": ",".join(str(key) for _, key in files),
            "ZAPFS_HSTS_MAX_AGE_S": "3600",
            "ZAPFS_METRICS_TOKEN": METRICS_TOKEN,
        }

    def renew(self, name, days=30):
        """Replace the files of a certificate."""
        return self.authority.write(self.data_dir.parent, name, name, days=(-1, days))

    def wire(self, port, name):
        """A client that trusts the authority only."""
        return TlsClient(name, port, KEYS, context=self.authority.context())

    def ask(self, port, path, name=NAMES[0], **headers) -> Answer:
        with self.wire(port, name).connect() as connection:
            connection.send_head("GET", path, {"host": name, **headers})
            return connection.answer()

    def admin_get(self, path):
        response = self.ask(self.admin_port, path, authorization=f"Bearer {METRICS_TOKEN}")
        return response.status, response.body.decode()

    def expiries(self):
        """File name of each certificate -> its end, from the metrics."""
        found = re.findall(
            r'^zapfs_tls_certificate_expiry_\w+{certificate="(.+)"} (\S+)$', self.metrics(), re.MULTILINE
        )
        return {path.rpartition("/")[2]: float(value) for path, value in found}

    def metrics(self):
        return self.admin_get("/metrics")[1]


@pytest.fixture(scope="module")
def server():
    with temporary_directory() as root, TlsServer(root / "data", authority=Authority(root)) as started:
        yield started


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("port", ["s3_port", "admin_port"])
def test_every_address_has_a_certificate_for_each_name_and_keeps_browsers_on_https(server, port, name):
    response = server.ask(getattr(server, port), "/", name)
    assert response.headers["strict-transport-security"] == "max-age=3600"


def test_a_certificate_is_replaced_during_a_download(server):
    wire = server.wire(server.s3_port, NAMES[0])
    assert [wire.call("PUT", path, body).status for path, body in (("/tls", b""), ("/tls/large", BODY))] == [200, 200]
    with wire.connect() as download:
        download.send_head("GET", "/tls/large", wire.head("GET", "/tls/large"))
        assert download.interim() == 200
        certificate, _ = server.renew(NAMES[0], days=50)
        expires = x509.load_pem_x509_certificate(certificate.read_bytes()).not_valid_after_utc.timestamp()
        deadline = time.monotonic() + TAKEN_OVER_SECONDS_MAX
        while server.expiries()[certificate.name] != expires:
            assert time.monotonic() < deadline, server.log_tail()
            time.sleep(0.1)
        while len(download.buffer) < len(BODY):
            download.buffer += download.sock.recv(1 << 20)
        assert download.buffer == BODY
    assert len(server.expiries()) == len(NAMES)


def test_admin_command_trusts_local_server_without_configuration(server):
    """The certificate is for another name than the address, and signed by an unknown authority."""
    assert "root" in admin(server).stdout
    by_address = admin(server, "--endpoint", f"https://127.0.0.1:{server.admin_port}")
    assert by_address.returncode == 3
    assert "--ca-file" in by_address.stderr


def admin(server, *more):
    command = [sys.executable, "-m", "app.cli", "admin", "account", "list", "--data-dir", str(server.data_dir), *more]
    return subprocess.run(
        command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True, timeout=60, check=False
    )
