"""The collector learns the reads of the node's processes, and never takes an unknown state for none."""

import socket
from contextlib import closing
from types import SimpleNamespace

from app.adapters import read_sockets
from app.adapters.read_sockets import NodeReadTracker, ReadSocket
from app.core.read_holds import ReadHold


def test_reads_are_reported_in_a_directory_with_a_long_path(tmp_path):
    (directory := tmp_path / ("d" * 120)).mkdir()
    blob_ids = tuple(number.to_bytes(16) for number in range(20_000))
    reads = SimpleNamespace(holds=lambda asked: [ReadHold(7, 5, bytes(16), asked)])
    with closing(ReadSocket(directory, reads)) as listener:
        listener.listen()
        assert NodeReadTracker(directory).holds(blob_ids) == [ReadHold(7, 5, bytes(16), blob_ids)]
        reads.holds = lambda _: None
        assert NodeReadTracker(directory).holds(blob_ids) is None


def test_hanging_process_is_unknown_and_a_dead_one_has_no_reads(tmp_path, monkeypatch):
    monkeypatch.setattr(read_sockets, "_SECONDS_MAX", 0.01)
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as hanging:
        hanging.bind("99999999.sock")
        hanging.listen()
        assert NodeReadTracker(tmp_path).holds(()) is None
    assert (NodeReadTracker(tmp_path).holds(()), list(tmp_path.iterdir())) == ([], [])
