"""The status and the conditions that follow from the role of a site and the progress of its follower."""

from dataclasses import replace

import pytest

from app.core.cluster.site import FOLLOWER, FORMER, HANDOVER, PRIMARY, Site
from app.core.cluster.site_status import FollowerProgress, follower_conditions, role_conditions, status_of

NOW_MS = 1_800_000_000_000
LONG_AGO_MS = NOW_MS - 3_600_000
CURRENT = FollowerProgress(complete_ms=NOW_MS - 1_000, contact_ms=NOW_MS, identities="digest", identities_ms=NOW_MS)


def codes(role: str, **changes: object) -> list[str]:
    status = status_of(Site(role, since_ms=LONG_AGO_MS), CURRENT._replace(**changes), "digest", NOW_MS)
    return [condition.code for condition in follower_conditions(status)]


@pytest.mark.parametrize("role", [PRIMARY, FOLLOWER])
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, []),
        ({"complete_ms": NOW_MS - 60_000}, []),
        ({"complete_ms": NOW_MS - 61_000}, ["follower_lagging"]),
        ({"complete_ms": 0}, ["follower_first_copy"]),
        ({"complete_ms": 0, "contact_ms": LONG_AGO_MS, "problem": "unreachable"}, ["follower_lagging"]),
        ({"complete_ms": LONG_AGO_MS, "is_refused": True}, ["follower_stopped"]),
        ({"complete_ms": 0, "contact_ms": LONG_AGO_MS}, ["follower_lagging"]),
        ({"complete_ms": NOW_MS + 3_600_000}, ["follower_lagging"]),
        ({"contact_ms": NOW_MS + 3_600_000}, ["follower_lagging"]),
        ({"clock_ms": 10_000}, []),
        ({"clock_ms": -45_000}, ["site_clocks_differ"]),
        ({"failing_keys": 2}, ["follower_keys_failing"]),
        ({"differences": 1}, ["follower_differs"]),
    ],
)
def test_both_sites_derive_the_same_conditions(role, changes, expected):
    assert codes(role, **changes) == expected


def test_only_the_primary_reports_identities_that_are_late():
    late = {"identities": "older", "identities_ms": NOW_MS - 15_001}
    assert codes(PRIMARY, **late) == ["follower_identities_outdated"]
    assert codes(FOLLOWER, **late) == []
    assert codes(PRIMARY, identities="older", identities_ms=NOW_MS - 15_000) == []


def test_the_lag_is_counted_from_the_proven_time_and_is_never_negative():
    site = Site(FOLLOWER, since_ms=LONG_AGO_MS)
    lags = [
        status_of(site, FollowerProgress(complete_ms=each), "", NOW_MS).lag_s
        for each in (0, NOW_MS - 5_000, NOW_MS + 9)
    ]
    assert lags == [3_600, 5, 0]


def test_a_promoted_site_warns_until_the_former_primary_is_read_only():
    promoted = Site(PRIMARY, complete_ms=LONG_AGO_MS, peer_role=FORMER)
    status = status_of(promoted, CURRENT, "digest", NOW_MS)
    assert (status.complete_ms, status.has_follower) == (LONG_AGO_MS, False)
    assert [condition.code for condition in follower_conditions(status)] == ["former_primary_writable"]
    assert list(follower_conditions(status_of(replace(promoted, role=""), CURRENT, "", NOW_MS))) == []


def test_each_read_only_role_has_a_condition():
    roles = ("", PRIMARY, FOLLOWER, HANDOVER, FORMER)
    found = [[condition.code for condition in role_conditions(Site(role))] for role in roles]
    assert found == [[], [], ["site_read_only"], ["site_demoted"], ["site_demoted"]]
