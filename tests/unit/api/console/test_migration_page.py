"""The buttons on the page of a migration."""

from types import SimpleNamespace

import pytest

from app.api.console.operations.migrations import show_migration
from app.core.s3.migration import VOLUME_REMOTE


@pytest.mark.parametrize(
    ("remote", "state", "is_offered"),
    [("old", "running", True), ("old", "cancelling", False), (VOLUME_REMOTE, "running", False)],
)
def test_cancel_is_offered_only_where_the_api_accepts_it(remote, state, is_offered):
    migration = {"remote": remote, "state": state, "buckets": []}
    console = SimpleNamespace(
        admin=lambda _, path: None if path.endswith("/report") else migration, page=lambda _, **values: values
    )
    assert show_migration(console, "name")["can_cancel"] == is_offered
