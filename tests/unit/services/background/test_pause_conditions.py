"""The next step of a pause of garbage collection."""

from contextlib import closing

import pytest

from app.core.garbage_collection import RESTORE_PAUSE, RESTORED_DATABASE
from tests.support.in_process_server import InProcessServer


@pytest.mark.parametrize(("reason", "is_restored"), [(RESTORE_PAUSE, True), (RESTORED_DATABASE, True), ("test", False)])
def test_restored_objects_are_checked_before_collection_resumes(tmp_path, reason, is_restored):
    with closing(InProcessServer(tmp_path)) as zapfs:
        zapfs.gc.pause(reason)
        (paused,) = zapfs.gc.conditions()
    assert paused.remedy.startswith("first run zapfs fsck") == is_restored
    assert paused.remedy.endswith("to resume it, run zapfs admin gc resume")
