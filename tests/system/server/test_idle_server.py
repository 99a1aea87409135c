"""A server that only responds to probes makes no commits."""

from app.adapters.standby.inspection import read_only
from app.adapters.standby.lineage_notes import read_lineage
from tests.support.disk_server import fill, server_with
from tests.support.waiting import wait_until


def test_probes_and_garbage_collection_do_not_commit(tmp_path):
    with (
        server_with(tmp_path, "a", "b", ZAPFS_LIFECYCLE_INTERVAL_S="1") as server,
        read_only(tmp_path / "data/metadata/zapfs.db", is_in_use=True) as db,
    ):
        fill(server, "idle")

        def is_quiet() -> bool:
            before = read_lineage(db).position
            server.admin("gc", "run")
            server.admin("status")
            assert server.admin_get("/ready")[0] == 200
            return read_lineage(db).position == before

        wait_until(is_quiet)  # the work of the start may not be finished yet
