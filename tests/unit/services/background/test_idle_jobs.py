"""An idle server makes no commits, and its jobs cost the same at any size."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from app.adapters.metadata import recount
from app.adapters.metadata.sqlite import GroupCommit
from app.adapters.metadata.store import ServerAgentStore
from app.core import limits
from app.core.errors import Unavailable
from app.core.s3 import listing
from app.services.background import orphan_scan
from tests.scale import jobs
from tests.support.in_process_server import InProcessServer


def test_idle_jobs_neither_commit_nor_grow(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "COUNT_EXACT_ROWS", 10)
    small, large = jobs.measure(tmp_path / "small", 20, 20), jobs.measure(tmp_path / "large", 200, 200)
    assert all(cost["statements"] for cost in large.values())
    assert jobs.violations(small, large) == []


def test_jobs_of_a_large_bucket_meet_their_goals(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "INVENTORY_FILE_ROWS", 500)
    monkeypatch.setattr(listing, "SKIPPED_ROWS_MAX", 100)
    monkeypatch.setattr(recount, "WINDOW_ROWS", 100)
    small, large = (jobs.measure_bucket(tmp_path / str(objects), objects) for objects in (1_100, 2_200))
    assert jobs.bucket_violations(small, large) == []


def test_leases_are_written_only_while_the_commits_of_another_process_fail(tmp_path, monkeypatch):
    with closing(InProcessServer(tmp_path)) as worker, closing(ServerAgentStore(tmp_path / "zapfs.db")) as agent:

        def is_written(now_ms: int) -> bool:
            before = agent.change_stamp()
            assert agent.lease_take("ready", "manager", now_ms, 1)
            return agent.change_stamp() != before

        assert not is_written(1)
        with monkeypatch.context() as patched:
            patched.setattr(GroupCommit, "_commit", Mock(side_effect=OSError("rejected")))
            with pytest.raises(Unavailable):
                worker.store.note_put("any", b"")
        assert is_written(2)
        worker.store.note_put("any", b"")
        assert not is_written(3)


def test_orphan_scan_resumes_after_a_restart_and_waits_for_activity_or_its_window(tmp_path, monkeypatch):
    monkeypatch.setattr(orphan_scan, "_PAGE", 2)
    with closing(InProcessServer(tmp_path)) as zapfs:
        jobs.fill(zapfs, 0, 30)
        stored, seen, window = [name.blob_id for name in zapfs.chunks.names()], [], Mock(return_value=False)

        def restart() -> orphan_scan.OrphanScan:
            return orphan_scan.OrphanScan(zapfs.store, zapfs.chunks, Mock(), window)

        def run(scan: orphan_scan.OrphanScan) -> int:
            check = Mock(return_value=0)
            scan.run(zapfs.now_ms, check, hurry=False)
            seen.extend(blob.blob_id for call in check.call_args_list for blob in call.args[0])
            return len(seen)

        assert [run(restart()), run(scan := restart()), run(scan)] == [16, 16, 16]
        zapfs.chunks.delete_many(stored[:1])
        assert [run(scan), run(scan)] == [18, 18]
        window.return_value = True
        assert [run(restart()), run(restart()), seen] == [30, 30, stored]
