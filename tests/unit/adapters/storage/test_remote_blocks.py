"""The blocks of a device, as file hosts of this and of earlier releases report them."""

import json
from types import SimpleNamespace

import pytest

from app.adapters.storage import remote_device
from app.core.errors import Unavailable
from app.core.space.measurements import DeviceBlocks, FileSystemSpace


@pytest.fixture
def blocks_from(monkeypatch):
    monkeypatch.setattr(remote_device, "verified_body", lambda body: body)

    def read(document):
        peer = SimpleNamespace(call=lambda *_: json.dumps(document))
        return remote_device.RemoteDevice.blocks(SimpleNamespace(_peer=peer, _root="", device_id="d"))

    return read


def test_fields_of_a_later_release_are_ignored(blocks_from):
    sent = DeviceBlocks(FileSystemSpace("a", "pool", 9, 8), 1, 2, 3, 4, 5, 6)
    assert blocks_from({**sent._asdict(), "later": 1}) == sent


def test_device_of_release_0_4_0_is_reported_from_its_counters(blocks_from):
    stats = {"blobs": 1, "bytes_live": 70, "bytes_allocated": 100, "bytes_free": 500, "segments": 1}
    assert blocks_from(stats) == DeviceBlocks(FileSystemSpace("d", "d", 100, 500), 70, 30)


@pytest.mark.parametrize("document", [None, [], {}, {"file_system": ["a"]}, {"file_system": ["a", "a", "x", 1]}])
def test_invalid_response_makes_the_device_unknown(blocks_from, document):
    with pytest.raises(Unavailable):
        blocks_from(document)
