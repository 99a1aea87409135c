"""`make bench` beside other stores: its tables, stores that are not there or do not start, and chunked responses."""

import contextlib
import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.bench.client import Load, Run, WrongResponse
from tests.bench.peers import Guest, guests, tables
from tests.bench.stores import Kind, Peer
from tests.bench.turns import Found, Side, in_turn

HEAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def kind(name: str, *programs: str, syncs: bool = True) -> Kind:
    return Kind(name, lambda peer: peer.serve(*programs), programs[:1], syncs)


def test_a_store_is_beside_the_fastest_and_beside_the_fastest_that_syncs():
    ours, slow, fast = Found(100.0, 10.0, 0.1), Found(50.0, 20.0, 0.002), Found(200.0, 5.0, 0.1)
    refused = Found(0.0, 0.0, 0.0, (0.0,))
    kinds = [kind("Slow"), kind("Fast", syncs=False)]
    lines = list(tables(kinds, iter([("PUT", [ours, slow, fast]), ("HEAD", [ours, refused, refused])])))
    assert lines[2:5] == [
        "| syncs before it responds | yes | yes | no | | |",
        "| PUT | 100 | 50 | 200 | 0.50 | 2.00 |",
        "| HEAD | 100 |  |  |  |  |",
    ]
    assert lines[8] == "| PUT | 10 | 20 | 5.0 |"
    assert lines[13] == "| PUT | 100 | 2.0 | 100 |"


def test_missing_or_failing_stores_are_reported_and_omitted(tmp_path: Path, capsys):
    kinds = [kind("Absent", "no-such-program"), kind("Broken", "sh", "-c", "echo no disk; exit 1")]
    with contextlib.ExitStack() as stack:
        assert guests(kinds, tmp_path, 1.0, stack) == []
    assert sorted(capsys.readouterr().out.splitlines()) == [
        "Absent takes no part: no-such-program not found on the PATH",
        "Broken takes no part: no disk",
    ]


def test_processes_of_a_store_end_with_it(tmp_path: Path):
    peer = Peer(tmp_path)
    peer.serve("sleep", "60")
    peer.close()
    assert [process.returncode for process in peer.processes] == [-9]


def test_dead_store_is_reported_without_figures(tmp_path: Path, capsys, monkeypatch):
    monkeypatch.setattr(Side, "_fill", lambda _: None)
    monkeypatch.setattr(os, "sync", lambda: None)
    guest = Guest(kind("Gone"), Peer(tmp_path), 0.1)
    ((_, [found]),) = in_turn([guest], ["DELETE"], 1)
    assert found == Found(0.0, 0.0, 0.0, (0.0,))
    assert capsys.readouterr().out.count("Gone refuses a PUT: ConnectionRefusedError") == 1


@contextlib.contextmanager
def answering(*pieces: bytes) -> Iterator[int]:
    """The port of a server that responds to one request with these pieces, then closes."""

    def answer() -> None:
        connection, _ = listener.accept()
        with connection:
            connection.recv(65_536)
            for piece in pieces:
                connection.sendall(piece)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=answer)
        thread.start()
        yield listener.getsockname()[1]
        thread.join()


def ask(port: int, **expected: int) -> int:
    """One request; the number of responses."""
    request = b"GET / HTTP/1.1\r\nhost: here\r\n\r\n"
    return len(Run(Load("127.0.0.1", port, [request], 1, 10.0, once=True, **expected)).go().latencies)


@pytest.mark.parametrize("pieces", [(HEAD + b"3\r\nabc\r\n0\r\n\r\n",), (HEAD, b"3\r\nabc\r\n0\r", b"\n\r\n")])
def test_chunked_response_ends_at_last_chunk(pieces):
    with answering(*pieces) as port:
        assert ask(port) == 1


def test_chunked_response_is_rejected_if_truncated_or_length_is_required():
    with answering(HEAD, b"3\r\nabc\r\n") as port, pytest.raises(WrongResponse, match="closed"):
        ask(port)
    with answering(HEAD, b"3\r\nabc\r\n0\r\n\r\n") as port, pytest.raises(WrongResponse, match="200"):
        ask(port, answer_bytes=3)
