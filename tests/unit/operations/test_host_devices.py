"""The devices a file host is given, before any process of it starts."""

from pathlib import Path

import pytest

from app.config import settings
from app.core.errors import Conflict
from app.operations.storage import local_devices

CLUSTER = "ab" * 16


def test_one_device_under_two_names_is_refused(tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    (tmp_path / "data").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "disk")
    given = {"data_dir": str(tmp_path / "data"), "device": f"{tmp_path}/disk,{tmp_path}/link", "node_id": "file-1"}
    with pytest.raises(Conflict, match="link are the same device"):
        local_devices.prepare_devices(settings.resolve_settings(given, {}), CLUSTER)


def test_a_device_at_the_path_of_a_missing_one_is_identified_by_id(tmp_path: Path) -> None:
    a, b = tmp_path / "a", tmp_path / "b"
    (tmp_path / "data").mkdir()
    given = settings.resolve_settings({"data_dir": str(tmp_path / "data"), "device": f"{a},{b}", "node_id": "f"}, {})
    before = local_devices.prepare_devices(given, CLUSTER).known
    a.rename(tmp_path / "unmounted")
    b.rename(a)
    after = local_devices.prepare_devices(given, CLUSTER)
    assert after.known == {str(a): before[str(b)], str(b): before[str(a)]}
    assert after.down == (f"{b} is empty: device {before[str(a)]} is not mounted there",)
