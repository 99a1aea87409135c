"""With little memory, reads and backups use smaller pieces, and give the same bytes."""

from contextlib import closing
from random import Random

import pytest

from app.backup.procedures import copying
from app.backup.stores import transfers
from app.core.limits import KIB, MIB
from app.core.machine_budget import MachineBudget
from app.services.context import ObjectRef
from app.services.storage import chunk_pieces
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.job_server import SSE_KMS, WHOLE_OBJECT

DATA = Random(1).randbytes(9 * MIB + 7)


@pytest.fixture
def server(tmp_path, monkeypatch):
    for module in (chunk_pieces, copying, transfers):
        monkeypatch.setattr(module, "machine_budget", lambda: MachineBudget(4, 256 * MIB))
    monkeypatch.setattr(transfers, "usable_memory", lambda: 256 * MIB)
    with closing(BackedUpServer(tmp_path)) as made:
        yield made


@pytest.mark.parametrize("headers", [{}, SSE_KMS], ids=["plain", "encrypted"])
def test_download_holds_only_small_pieces(server, headers):
    server.put("k", DATA, headers)
    with closing(server.zapfs.objects.get(server.call(), ObjectRef("bucket", b"k"), WHOLE_OBJECT).pieces) as body:
        pieces = [bytes(piece) for piece in body]
    assert b"".join(pieces) == DATA
    assert max(map(len, pieces)) <= 256 * KIB


def test_backup_writes_smaller_packs_and_restores(server):
    server.put("k", DATA[: 5 * MIB])
    server.put("other", DATA[4 * MIB :])
    name = server.back_up()
    assert max(path.stat().st_size for path in (server.destination / "packs").rglob("*")) < len(DATA)
    server.delete("k")
    assert server.restore(backup=name).state == "succeeded"
    assert server.get("k") == DATA[: 5 * MIB]
