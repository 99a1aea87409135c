"""The expiry of accounts in the attributes of several directories."""

import pytest

from app.adapters.ldap_entries import DirectoryEntry

NEW_YEAR_MS = 1_767_225_600_000  # 2026-01-01T00:00:00Z


def entry(**attributes):
    return DirectoryEntry("cn=ann", {name: [value.encode()] for name, value in attributes.items()})


@pytest.mark.parametrize(
    ("attributes", "expected"),
    [
        ({}, None),
        ({"accountExpires": "0", "shadowExpire": "-1"}, None),
        ({"accountExpires": "9223372036854775807", "shadowExpire": "0"}, None),
        ({"accountExpires": "134116992000000000"}, NEW_YEAR_MS),
        ({"shadowExpire": "20454"}, NEW_YEAR_MS),
        ({"krbPrincipalExpiration": "20260101000000Z", "shadowExpire": "30000"}, NEW_YEAR_MS),
        ({"pwdEndTime": "202601010130+0130"}, NEW_YEAR_MS),
        ({"pwdEndTime": "20260101000000.5Z"}, NEW_YEAR_MS),
    ],
)
def test_earliest_end_applies(attributes, expected):
    assert entry(**attributes).expires_ms() == expected


@pytest.mark.parametrize("name", ["accountExpires", "shadowExpire", "pwdEndTime"])
def test_malformed_date_does_not_mean_never(name):
    with pytest.raises(ValueError, match="soon"):
        entry(**{name: "soon"}).expires_ms()
