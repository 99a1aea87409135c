"""The preview of a KMS key's deletion."""

from contextlib import closing
from itertools import count

from app.services.key_harm import SCAN_MS, scan_key_harm
from tests.support.job_server import SSE_KMS, SSE_S3, JobServer


def test_objects_and_snapshots_are_counted_and_an_unfinished_scan_is_unknown(tmp_path):
    server = JobServer(tmp_path)
    with closing(server.zapfs):
        key = server.zapfs.accounts.key("named").arn
        server.put("a", headers=SSE_S3)
        server.snapshot("unaffected")
        assert scan_key_harm(server.store, int, key) == ()
        (unknown,) = scan_key_harm(server.store, count(0, SCAN_MS).__next__, key)
        assert (unknown.total, unknown.complete) == (0, False)
        for name in ("held", "live"):
            server.put(name, headers=SSE_KMS)
        server.snapshot("affected")
        server.delete("held")
        assert [(each.total, each.complete, *each.examples) for each in scan_key_harm(server.store, int, key)] == [
            (1, True, "bucket/held"),
            (1, True, "bucket/live"),
            (1, True, "affected of bucket"),
        ]
