"""A download that ends early leaves no chunk open."""

import gevent
from gevent.event import Event

from tests.support.in_process_server import MIB, InProcessServer, noise
from tests.support.storage.slow_reads import start_read
from tests.support.waiting import until


def test_chunk_opened_ahead_is_closed_if_its_download_is_killed_while_it_ends(zapfs: InProcessServer, monkeypatch):
    zapfs.put(b"key", noise(9 * MIB))
    open_blob, asked, responds, opened = zapfs.chunks.open, Event(), Event(), Event()

    def open_second_late(blob_id, length):
        if length == MIB:
            asked.set()
            responds.wait()
            opened.set()
        return open_blob(blob_id, length)

    monkeypatch.setattr(zapfs.chunks, "open", open_second_late)
    stream = start_read(zapfs, b"key")
    pieces, received = iter(stream), 0
    while received < 8 * MIB:
        received += len(next(pieces))
    asked.wait()
    closing = gevent.spawn(stream.close)
    gevent.sleep(0)
    closing.kill()
    responds.set()
    opened.wait()
    until(lambda: not zapfs.chunks._readers, seconds=10)
