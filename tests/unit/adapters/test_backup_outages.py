"""Retries during an outage of a backup destination, with a simulated clock."""

from unittest.mock import Mock

import pytest

from app.backup.stores.bucket_files import BucketFiles
from app.backup.stores.watchdog import WatchedFiles
from app.core.backup_destination import parse_destination
from app.core.errors import DestinationOutage, Full, Unavailable, UntrustedCertificate
from app.runtime import outage_retries
from app.runtime.outage_retries import OUTAGE_SECONDS_MAX, OutageRetries
from app.runtime.transfer_activity import report_activity

OUTAGE = DestinationOutage("503")


@pytest.fixture(autouse=True)
def pauses(monkeypatch):
    made: list[float] = []
    monkeypatch.setattr(outage_retries, "sleep", made.append)
    monkeypatch.setattr(outage_retries, "monotonic", lambda: sum(made))
    return made


def test_retries_end_after_minutes_and_the_cleanup_does_not_wait_again(pauses):
    said: list[str] = []
    retries = OutageRetries(said.append, is_known=True)
    for message in ("503; gave up after", "503$"):
        with pytest.raises(Unavailable, match=message):
            retries.call(Mock(side_effect=OUTAGE))
        assert OUTAGE_SECONDS_MAX <= sum(pauses) <= OUTAGE_SECONDS_MAX + 15
    assert said[-2:] == ["waiting for the destination (503)", ""]


@pytest.mark.parametrize(("error", "is_known"), [(OUTAGE, False), (Unavailable("AccessDenied"), True), (Full(), True)])
def test_refusals_and_unknown_addresses_fail_at_once(pauses, error, is_known):
    with pytest.raises(type(error)):
        OutageRetries(is_known=is_known).call(Mock(side_effect=error))
    assert not pauses


def test_an_interrupted_listing_resumes_only_if_it_skips_no_file():
    def interrupted():
        yield "a", 1
        raise OUTAGE

    def scan(names):
        files = Mock(scan=Mock(side_effect=[interrupted(), OUTAGE, ((name, 1) for name in names)]))
        return "".join(name for name, _ in WatchedFiles(files, OutageRetries()).scan(""))

    assert scan("abc") == "abc"
    with pytest.raises(Unavailable, match="changed during an outage"):
        scan("bc")


def test_a_long_transfer_that_is_cut_off_is_retried_but_not_forever(pauses):
    def transfer():
        attempts.append(True)
        pauses.append(2 * OUTAGE_SECONDS_MAX)
        report_activity()
        raise OUTAGE

    attempts: list[bool] = []
    with pytest.raises(DestinationOutage, match="gave up"):
        OutageRetries(is_known=True).call(transfer)
    assert len(attempts) == 2


@pytest.mark.parametrize(
    ("destination", "remedy", "step"),
    [
        ("https://backup.example.com/backups", "", "run update-ca-certificates"),
        ("https://backup.example.com/backups", "renew it", "renew it$"),
        ("remote:far/backups", "", "add --authorities"),
    ],
)
def test_an_untrusted_certificate_is_no_outage_and_has_a_next_step(pauses, destination, remedy, step):
    remote = Mock(call=Mock(side_effect=UntrustedCertificate("not trusted", remedy)))
    files = BucketFiles(remote, parse_destination(destination), Mock())
    with pytest.raises(UntrustedCertificate, match=f"not trusted; .*{step}"):
        WatchedFiles(files, OutageRetries(is_known=True)).read("zapfs-backups.json")
    assert not pauses
