"""Objects are counted without delete markers, and only where that is necessary."""

from contextlib import closing
from unittest.mock import Mock

from app.services import object_counts
from app.services.object_counts import ObjectCounts
from tests.support.job_server import JobServer


def test_bucket_is_counted_only_if_it_has_versioning_has_changed_and_is_not_too_large(tmp_path, monkeypatch):
    monkeypatch.setattr(object_counts, "_WINDOW_ROWS", 2)
    server = JobServer(tmp_path)
    with closing(server.zapfs):
        server.store.objects_count_step = step = Mock(wraps=server.store.objects_count_step)
        counts = ObjectCounts(server.store, float)

        def count():
            bucket = server.bucket()
            return counts.of([(bucket, server.store.bucket_usage(bucket.bucket_id))]), step.call_count

        server.fill("a", "b")
        assert count() == ([2], 0)
        server.enable_versioning()
        for key in "aaac":
            server.delete(key)
        server.put("a")
        assert count() == count() == ([3], 4)
        server.put("d")
        assert count()[0] == [4]
        monkeypatch.setattr(object_counts, "_VERSIONS_MAX", 7)
        assert count()[0] == [None]
