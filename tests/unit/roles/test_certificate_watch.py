"""What a node logs of its certificates, and whom `zapfs admin` trusts on the server's own machine."""

import socket
import ssl
import threading
from pathlib import Path

import pytest

from app.adapters.certificate_trust import trust_only
from app.config.settings import Settings
from app.core.limits import CERTIFICATE_WARNING_INTERVAL_SECONDS
from roles.node import inherited_config, tls
from tests.support.certificates import Authority


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


class Recorder:
    """A log that keeps what is written."""

    def __init__(self) -> None:
        self.lines: list[tuple[str, str, str]] = []

    def write(self, level, event, *, reason):
        self.lines.append((level, event, reason))


def watched(files, role=inherited_config.MANAGER):
    certificate, key = map(str, files)
    log, published = Recorder(), []
    settings = Settings(tls_certificates=(certificate,), tls_keys=(key,))
    return tls.CertificateWatch(settings, role, log, published.append), log.lines, published


def test_a_renewal_is_logged_by_one_process_of_the_node_and_used_by_all(authority, tmp_path):
    files = authority.write(tmp_path, "server", "localhost")
    manager, lines, published = watched(files)
    worker, lines_of_worker, _ = watched(files, inherited_config.SERVER_S3)
    manager.step()
    assert lines == published == []
    authority.write(tmp_path, "server", "localhost")
    manager.step()
    worker.step()
    assert [(level, event) for level, event, _ in lines] == [("info", "certificate replaced")]
    assert published == [files[0].read_text()]
    files[1].write_bytes(b"")
    manager.step()
    worker.step()
    assert lines[1][:2] == ("warning", "changed certificate not used")
    assert lines_of_worker == []


def test_a_process_that_starts_after_a_renewal_uses_the_new_certificate_at_once(authority, tmp_path):
    """Workers are forked from a process that has read the files at its start."""
    files = authority.write(tmp_path, "server", "localhost")
    settings = Settings(tls_certificates=(str(files[0]),), tls_keys=(str(files[1]),))
    inherited = tls.certificates(settings)
    authority.write(tmp_path, "server", "localhost")
    watched(files, inherited_config.SERVER_S3)
    assert inherited.certificates[0].leaf == files[0].read_text()


def test_a_certificate_that_expires_soon_is_warned_of_once_a_day(authority, tmp_path, monkeypatch):
    watch, lines, _ = watched(authority.write(tmp_path, "server", "localhost", days=(-80, 13)))
    now = tls.time()
    for hours in range(73):
        monkeypatch.setattr(tls, "time", lambda hours=hours: now + hours * 3600)
        watch.step()
    assert [(level, event) for level, event, _ in lines] == [("warning", "certificate needs attention")] * 3
    assert CERTIFICATE_WARNING_INTERVAL_SECONDS == 24 * 3600


def test_a_six_day_certificate_is_warned_of_only_when_its_last_day_begins(authority, tmp_path, monkeypatch):
    files = authority.write(tmp_path, "server", "localhost", days=(-0.5, 5.5))
    settings = Settings(tls_certificates=(str(files[0]),), tls_keys=(str(files[1]),))
    assert list(tls.check_certificates(settings)) == []
    assert list(tls.gauges(settings)["zapfs_tls_certificate_lifetime_seconds"][1].values()) == [6 * 86400]
    watch, lines, _ = watched(files)
    now = tls.time()
    for hours in range(110):
        assert lines == []
        monkeypatch.setattr(tls, "time", lambda hours=hours: now + hours * 3600 - 60)
        watch.step()
    assert [(level, event) for level, event, _ in lines] == [("warning", "certificate needs attention")]


@pytest.mark.parametrize("days", [(-1, 30), (-9, -1)])
def test_only_own_certificate_is_trusted_regardless_of_name_and_expiry(authority, tmp_path, days):
    files = authority.write(tmp_path, "server", "s3.example.com", days=days)
    own = files[0].read_text()
    assert greeted(files, own)
    another = authority.write(tmp_path, "another", "s3.example.com")
    with pytest.raises(ssl.SSLCertVerificationError):
        greeted(another, own)


def greeted(files: tuple[Path, Path], trusted: str) -> bool:
    """Whether a client that trusts one certificate talks to a server with these files."""
    ours, theirs = socket.socketpair()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)

    def serve() -> None:
        try:
            with context.wrap_socket(ours, server_side=True) as connection:
                connection.sendall(connection.recv(5))
        except OSError:
            ours.close()

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        with trust_only(trusted).wrap_socket(theirs) as client:
            client.sendall(b"hello")
            return client.recv(5) == b"hello"
    finally:
        theirs.close()
        thread.join(10)


@pytest.mark.parametrize(
    ("days", "expected"),
    [
        ((-70, 20), []),
        ((-80, 10), ["certificate_expiring"]),
        ((-0.5, 0.5), []),
        ((-0.9, 0.1), ["certificate_expiring"]),
        ((-90, -1), ["certificate_expired"]),
        ((1, 90), ["certificate_expired"]),
    ],
)
def test_condition_of_a_certificate_lasts_until_its_renewal(authority, tmp_path, days, expected):
    watch, _, _ = watched(authority.write(tmp_path, "server", "localhost", days=days))
    assert [condition.code for condition in watch.conditions()] == expected
    authority.write(tmp_path, "server", "localhost")
    watch.step()
    assert list(watch.conditions()) == []


def test_files_that_stay_unusable_are_reported_until_they_are_corrected(authority, tmp_path, monkeypatch):
    monkeypatch.setattr(tls, "monotonic", lambda: 0)
    files = authority.write(tmp_path, "server", "localhost")
    watch, _, _ = watched(files)
    Path(files[0]).write_text("truncated")
    watch.step()
    assert list(watch.conditions()) == []
    monkeypatch.setattr(tls, "monotonic", lambda: 61)
    watch.step()
    assert [condition.code for condition in watch.conditions()] == ["certificate_unusable"]
    authority.write(tmp_path, "server", "localhost")
    watch.step()
    assert list(watch.conditions()) == []
