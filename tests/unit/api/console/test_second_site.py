"""The page of the second site, for each status that the admin API can report."""

import html
import re

import pytest

from app.api.console.texts import texts_below
from app.core import snapshot_model
from app.core.cluster.site import FOLLOWER, FORMER, HANDOVER, PRIMARY
from app.core.cluster.site_status import SiteStatus
from tests.support.console_cluster import ConsoleCluster

NOON_MS = 1_780_315_200_000
NOON = "2026-06-01 12:00 UTC"
CURRENT = SiteStatus(FOLLOWER, "https://east.example.com", complete_ms=NOON_MS, lag_s=3)
COMPLETE = "Every write acknowledged before this time is at the follower."


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ConsoleCluster(tmp_path_factory.mktemp("second-site"), hosts=3, disks=1)
    yield cluster
    cluster.writer.close()


def markup(cluster, status):
    cluster.second_site = status
    client = cluster.flask.test_client()
    client.set_cookie("zapfs-console", "signed in")
    page = client.get("/console/second-site")
    assert page.status_code == 200
    return page.text.partition('<div id="second-site" data-live="5">')[2].partition("</main>")[0]


def shown(cluster, status):
    return " ".join(html.unescape(re.sub("<[^>]*>", " ", markup(cluster, status))).split())


def test_an_installation_without_a_second_site_gets_the_command(cluster):
    text = shown(cluster, SiteStatus())
    assert text.startswith("There is no second site yet")
    assert "zapfs backup follow https://PRIMARY:PORT --recovery-file FILE" in text


def test_a_current_follower_shows_its_time_and_no_warning(cluster):
    assert shown(cluster, CURRENT) == (
        "Role of this site Follower (read-only) Other site https://east.example.com "
        f"Complete up to {NOON} {COMPLETE} Lag 3 s"
    )


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"role": PRIMARY, "other_site": ""}, "Role of this site Primary Complete up to"),
        ({"role": HANDOVER}, "Primary that is handing over (read-only)"),
        ({"is_changing": True}, "The role of this site is changing."),
        ({"role": PRIMARY, "awaits_other_site": True}, "The other site does not follow this one yet."),
        ({"role": PRIMARY, "has_undelivered_identities": True}, "revoked keys can still read there"),
        ({"failing_keys": 1200, "failure": "b/k: damaged"}, "Keys that cannot be copied 1,200 b/k: damaged"),
        ({"compared_ms": NOON_MS}, f"Last comparison {NOON} Differences: 0"),
        ({"compared_ms": NOON_MS, "is_comparing": True}, f"Last comparison {NOON} Running"),
        ({"compared_ms": NOON_MS, "differences": 2, "difference": "b/k is missing"}, "Differences: 2 b/k is missing"),
        ({"problem": "the primary is unreachable"}, "Problem The primary is unreachable."),
        ({"is_refused": True}, "The follower has stopped."),
        ({"is_silent": True, "contact_ms": NOON_MS}, f"Last contact {NOON}"),
        ({"is_silent": True}, "Last contact Never"),
        ({"bytes_per_s": 2048}, "Rate limit 2.0 KiB/s"),
    ],
)
def test_each_part_of_the_status_is_shown(cluster, fields, expected):
    assert expected in shown(cluster, CURRENT._replace(**fields))


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"total_versions": 8, "total_bytes": 900}, "First copy 5 of 8 versions, 300 B of 900 B"),
        ({"total_versions": 2, "total_bytes": 100}, "First copy 5 of 5 versions, 300 B of 300 B"),
        ({"role": PRIMARY}, "First copy In progress."),
    ],
)
def test_the_first_copy_shows_progress_and_promises_nothing(cluster, fields, expected):
    copying = CURRENT._replace(complete_ms=0, is_first_copy=True, versions=5, stored_bytes=300)
    text = shown(cluster, copying._replace(**fields))
    assert expected in text
    assert COMPLETE not in text


@pytest.mark.parametrize(
    ("status", "warning"),
    [
        (SiteStatus(PRIMARY, is_forced=True, awaits_other_site=True), "has not reached the former primary"),
        (SiteStatus(FORMER), "The other site was promoted by force."),
    ],
)
def test_a_forced_promotion_shows_its_time_and_no_lag(cluster, status, warning):
    text = shown(cluster, status._replace(complete_ms=NOON_MS))
    assert warning in text
    assert f"Promoted with writes up to {NOON}" in text
    assert "Lag" not in text
    assert "The first copy was not complete." in shown(cluster, status)


@pytest.mark.parametrize("field", ["other_site", "problem", "failure", "difference"])
def test_text_of_users_and_of_the_other_site_stays_text(cluster, field):
    troubled = CURRENT._replace(failing_keys=1, compared_ms=NOON_MS, differences=1)
    page = markup(cluster, troubled._replace(**{field: "<b>key</b> `command` \u202e"}))
    assert "&lt;b&gt;key&lt;/b&gt; `command` \\u202e" in page


def test_every_origin_of_a_snapshot_has_a_text():
    origins = {value for name, value in vars(snapshot_model).items() if name.startswith("ORIGIN_")}
    assert texts_below("snapshots.origin").keys() == origins
