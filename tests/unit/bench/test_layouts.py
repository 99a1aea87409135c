"""The parts of the comparison with MinIO that decide whether its figures are right."""

import hashlib
import socket
import threading
from xml.etree import ElementTree

import pytest

from tests.bench.client import MIB, Body, Load, Run, WrongResponse
from tests.bench.crew import Shot, heads_of
from tests.bench.layouts import report
from tests.bench.turns import Found


@pytest.mark.parametrize("size", [4096, 100 * 1024, 3 * MIB + 5000])
def test_bodies_never_repeat_within_a_mebibyte_and_keep_their_checksum(size):
    pieces, checksums = [], set()
    for body in (Body(size, 7, 0), Body(size, 7, 1)):
        for _ in range(3):
            view = body.renew()
            pieces += [hashlib.sha256(view[at : at + MIB]).digest() for at in range(0, size, MIB)]
            checksums.add(body.crc32())
    assert (len(set(pieces)), len(checksums)) == (len(pieces), 1)


def test_cold_reads_request_each_target_in_one_process_only():
    shot = Shot(1, "GET", 4, 1.0, targets=["/a", "/b", "/c"], ranges=["bytes=1-", "bytes=2-", "bytes=3-"], once=True)
    heads = [head.split() for who in range(2) for head in heads_of(shot, who)]
    assert sorted((head[1], head[-1]) for head in heads) == [
        (b"/a", b"bytes=1-"),
        (b"/b", b"bytes=2-"),
        (b"/c", b"bytes=3-"),
    ]


def test_the_verifying_pass_rejects_wrong_bytes():
    def answer() -> None:
        with listener.accept()[0] as connection:
            connection.recv(65_536)
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nbad")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=answer).start()
        digests, port = [hashlib.md5(b"yes").hexdigest()], listener.getsockname()[1]
        load = Load("127.0.0.1", port, [b"GET / HTTP/1.1\r\n\r\n"], 1, 60.0, digests=digests, checks_all=True)
        with pytest.raises(WrongResponse, match="wrong bytes"):
            Run(load).go()


def test_a_loss_is_marked_in_the_table_and_the_chart():
    result = report.Result("GET", Found(88, 2000, 0.02, (80, 88, 99)), Found(100, 3000, 0.03, (100, 110, 90)), 1.1)
    assert (
        report.table_line(result)
        == "| GET | 88.0 | 100 | **0.88** | 0.80 to 1.10 | 1.1, missed | 2.00 | 3.00 | 20.0 | 30.0 |"
    )
    results = {"one": [], "six": [result]}
    assert list(report.summary(results))[-1] == "| GET |  | **0.88** |"
    drawn = list(ElementTree.fromstring(report.chart(results)))
    assert [one.text for one in drawn if one.get("fill") == report.BEHIND] == ["0.88"]
