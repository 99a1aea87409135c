"""A few seeds of the model test of features in combination."""

import pytest

from tests.chaos.sites.__main__ import run_batch


@pytest.mark.timeout(600)
def test_features_in_combination_lose_no_data_and_no_protection(tmp_path):
    reports, done = run_batch(tmp_path, range(1, 9))
    assert not reports, "\n".join(reports)
    assert all(done[name] for name in ("put", "complete", "copy", "rename", "delete_version", "fault", "snapshot"))
