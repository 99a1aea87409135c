"""The log's files and the messages' form: what a crash leaves is understood, and anything else is refused."""

import json
import os
import pickle  # noqa: TID251 -- to make what must never be opened
from contextlib import ExitStack, closing
from hashlib import sha256

import pytest

from app.adapters.raft import log as raft_log
from app.adapters.raft import pysyncobj_pin
from app.adapters.raft.log import LOG_NAME, VOTE_NAME, DirectoryDisk, Journal, RaftSnapshot, open_log
from app.adapters.raft.types import NotBootstrapped, RaftCorrupt, StartMode, WrongLibrary

MEMBERS = {"a": "127.0.0.1:1"}


class Died(Exception):
    """What a node does instead of ending the test's process."""


def die(reason):
    raise Died(reason)


@pytest.fixture
def log_of():
    """Opens the log of a directory as a restarted node does, whose earlier files are closed."""
    with ExitStack() as files:

        def restart(directory, start=StartMode.BOOTSTRAP):
            files.close()
            return open_log(files.enter_context(closing(DirectoryDisk(directory))), die, start, MEMBERS)[0]

        yield restart


@pytest.fixture
def written(tmp_path, log_of):
    """A directory whose journal has three batches: entry 1; 2 and 3; 4."""
    log = log_of(tmp_path)
    log.setCurrentTerm(1, "a")
    log.add(b"\x00two", 2, 1)
    log.add(b"\x00three", 3, 1)
    log.sync()
    log.add(b"\x00four" * 200, 4, 1)
    log.sync()
    return tmp_path


def test_synced_entries_term_and_vote_survive_restart(written, log_of):
    log = log_of(written)
    assert [entry[1:] for entry in log[:]] == [(1, 0), (2, 1), (3, 1), (4, 1)]
    assert (log.getCurrentTerm(), log.getVotedForNodeId()) == (1, "a")


def test_log_truncation_survives_restart(written, log_of):
    log = log_of(written)
    log.truncate_from(3)
    log.add(b"\x00other", 3, 2)
    log.sync()
    assert log_of(written)[:][1:] == [(b"\x00two", 2, 1), (b"\x00other", 3, 2)]


def test_a_batch_cut_short_anywhere_is_forgotten_and_the_ones_before_it_stay(written, log_of):
    whole = (written / LOG_NAME).read_bytes()
    log = log_of(written)
    log.add(b"\x00five", 5, 1)
    log.sync()
    longer = (written / LOG_NAME).read_bytes()
    for size in range(len(whole), len(longer)):
        (written / LOG_NAME).write_bytes(longer[:size])
        assert log_of(written).last == 4
        assert (written / LOG_NAME).read_bytes() == whole


def test_a_changed_bit_anywhere_in_the_journal_is_refused(written, log_of):
    whole = (written / LOG_NAME).read_bytes()
    for at in range(len(whole)):
        (written / LOG_NAME).write_bytes(whole[:at] + bytes([whole[at] ^ 4]) + whole[at + 1 :])
        with pytest.raises(RaftCorrupt, match="NEW node id"):
            log_of(written)


def test_a_missing_or_changed_vote_is_refused(written, log_of):
    vote = (written / VOTE_NAME).read_bytes()
    (written / VOTE_NAME).write_bytes(vote.replace(b"1", b"2", 1))
    with pytest.raises(RaftCorrupt):
        log_of(written)
    (written / VOTE_NAME).unlink()
    with pytest.raises(RaftCorrupt):
        log_of(written)


def test_a_journal_that_is_missing_beside_a_vote_is_refused(written, log_of):
    (written / LOG_NAME).unlink()
    with pytest.raises(RaftCorrupt):
        log_of(written)


def test_altered_snapshot_is_rejected_instead_of_treated_as_absent(written, log_of):
    data = raft_log.encode_snapshot(RaftSnapshot(3, 1, MEMBERS, b"state"))
    for at in range(len(data)):
        (written / raft_log.SNAPSHOT_NAME).write_bytes(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])
        with pytest.raises(RaftCorrupt):
            log_of(written)


def test_log_older_than_leader_snapshot_restarts_after_snapshot(written, log_of):
    (written / raft_log.SNAPSHOT_NAME).write_bytes(raft_log.encode_snapshot(RaftSnapshot(9, 2, MEMBERS, b"state")))
    assert [entry[1:] for entry in log_of(written)[:]] == [(9, 2)]


def test_empty_directory_requires_bootstrap_or_join(tmp_path, log_of):
    with pytest.raises(NotBootstrapped, match="--join"):
        log_of(tmp_path, StartMode.RESUME)


def test_an_error_of_the_disk_ends_the_node_and_is_not_tried_again(written, log_of, monkeypatch):
    log = log_of(written)
    log.add(b"\x00five", 5, 1)

    def broken(_):
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "fdatasync", broken)
    with pytest.raises(Died, match="could not be written"):
        log.sync()


def test_entries_in_memory_are_one_write_however_many_they_are(written, log_of, monkeypatch):
    log = log_of(written)
    calls = []
    real = os.fdatasync
    monkeypatch.setattr(os, "fdatasync", lambda fd: calls.append(fd) or real(fd))
    for index in range(5, 105):
        log.add(b"\x00more", index, 1)
    log.sync()
    log.sync()
    assert len(calls) == 1


def test_a_compacted_journal_is_replaced_as_a_whole(written, log_of):
    log = log_of(written)
    before = os.stat(written / LOG_NAME).st_ino
    log.forget_before(3)
    assert os.stat(written / LOG_NAME).st_ino != before
    (written / raft_log.SNAPSHOT_NAME).write_bytes(raft_log.encode_snapshot(RaftSnapshot(3, 1, MEMBERS, b"")))
    assert [entry[1] for entry in log_of(written)[:]] == [3, 4]
    assert isinstance(log, Journal)


MESSAGES = (
    {"type": "hello", "id": "a", "address": "h:1", "incarnation": "i", "yours": ""},
    {"type": "append", "term": 1, "seq": 2, "commit": 3, "prev_index": 4, "prev_term": 1, "entries": []},
    {
        "type": "append",
        "term": 1,
        "seq": 2,
        "commit": 3,
        "prev_index": 4,
        "prev_term": 1,
        "entries": [(b"\x00one", 5, 1), (b"\x02{}", 6, 1)],
    },
    {"type": "snapshot", "term": 1, "seq": 2, "index": 3, "offset": 0, "total": 9, "data": b"\xff\x00" * 4},
    {"type": "ack", "term": 1, "seq": 2, "ok": False, "index": 3},
)


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: message["type"])
def test_a_message_survives_the_wire(message):
    assert raft_log.decode_message(raft_log.encode_message(message)) == message
    assert raft_log.decode_message(raft_log.encode_message(message, padding=10_000)) == message


def framed(head, tail=b""):
    text = json.dumps(head).encode()
    return len(text).to_bytes(4, "little") + text + tail


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff\xff\xff\xff",
        b"\x80\x04\x95" + b"x" * 20,
        framed([]),
        framed({"type": "no such"}),
        framed({"type": ["append"]}),
        framed({"type": "ack", "term": 1, "seq": 2, "ok": 1, "index": 3}),
        framed({"type": "ack", "term": -1, "seq": 2, "ok": True, "index": 3}),
        framed({"type": "ack", "term": 1.5, "seq": 2, "ok": True, "index": 3}),
        framed({"type": "ack", "term": 1, "seq": 2, "ok": True}),
        framed({"type": "ack", "term": 1, "seq": 2, "ok": True, "index": 3}, b"more"),
        framed({"type": "newer_term", "term": True}),
        framed({**MESSAGES[1], "entries": [[5, 1, 1]]}, b"four"),
        framed({**MESSAGES[1], "entries": [[0, 1, 1]]}),
        framed({**MESSAGES[1], "entries": [[-1, 1, 1]]}),
        framed({**MESSAGES[3], "data": 7}, b"12345678"),
        (200_000).to_bytes(4, "little") + b"[" * 200_000,
    ],
)
def test_invalid_message_is_rejected(data):
    with pytest.raises(raft_log.BadMessage):
        raft_log.decode_message(data)


def test_unexpected_library_source_is_rejected_with_remedy(tmp_path):
    with pytest.raises(WrongLibrary, match="pip install"):
        pysyncobj_pin.verify(tmp_path, pysyncobj_pin.VERSION)
    with pytest.raises(WrongLibrary, match=r"0\.3\.18 is installed"):
        pysyncobj_pin.verify(tmp_path, "0.3.18")


def test_the_library_cannot_reach_pickle():
    import pysyncobj.pickle

    import app.adapters.raft.pysyncobj_adapter  # noqa: F401

    with pytest.raises(WrongLibrary, match="pickle"):
        pysyncobj.pickle.loads(b"\x80\x04N.")


class Bomb:
    """What opens its pickle makes a file."""

    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return open, (str(self.path), "w")


@pytest.mark.parametrize("name", [LOG_NAME, VOTE_NAME, raft_log.SNAPSHOT_NAME, "snapshot that verifies", "entry"])
def test_a_pickle_in_the_files_is_never_opened(written, log_of, tmp_path_factory, name):
    opened_it = tmp_path_factory.mktemp("bomb") / "opened"
    bomb = pickle.dumps(Bomb(opened_it))
    if name == "entry":
        log = log_of(written)
        log.add(b"\x00" + bomb, 5, 1)
        log.sync()
        assert log_of(written).entry(5)[0] == b"\x00" + bomb
    else:
        verifying = b"ZAPFRS01" + sha256(len(bomb).to_bytes(4, "little") + bomb).digest()
        whole = verifying + len(bomb).to_bytes(4, "little") + bomb if name.startswith("snapshot that") else bomb
        (written / name.split()[0]).write_bytes(whole)
        with pytest.raises(RaftCorrupt):
            log_of(written)
    assert not opened_it.exists()
    pickle.loads(bomb).close()
    assert opened_it.exists(), "the bomb is none"
