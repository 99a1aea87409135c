"""The control state's document and its journal: what was acknowledged is read by everybody, whatever was cut off, left
behind or put in their place."""

import os
import random
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from app.adapters.cluster import state_file, state_journal
from app.adapters.cluster.local import StateFileFollower, StateFileMirror, StateFileWriter
from app.adapters.cluster.state_journal import STATE_FILE, journal_path
from app.core.cluster import AddKey, ClusterState, Create, CreateAccount, Holder, User, apply
from app.core.errors import Corrupt, Unavailable
from tests.support.cluster.control_states import account
from tests.support.descriptors import close_after_test


def release(writer):
    """As the end of a killed process does, without tidying up."""
    if writer._lock >= 0:
        writer._unlock()


_writers = close_after_test(StateFileWriter, release)
_journals = close_after_test(state_journal.JournaledStateWriter, state_journal.JournaledStateWriter._close_journal)


@pytest.fixture
def path(tmp_path):
    return tmp_path / STATE_FILE


@pytest.fixture
def small(monkeypatch):
    """The document is rewritten after a few commands."""
    monkeypatch.setattr(state_journal, "STATE_JOURNAL_BYTES_MIN", 2_000)
    monkeypatch.setattr(state_journal, "STATE_FILE_BYTES_PER_JOURNAL_BYTE", 1_000_000)


def users(writer, numbers):
    for number in numbers:
        assert not writer.submit(Create(f"u{number}", "account-1", User(f"u{number}", f"AIDA{number}", 1))).error


def begun(tmp_path):
    writer = StateFileWriter(tmp_path, create=True)
    writer.submit(CreateAccount("c1", account(1)))
    return writer


def test_bytes_written_for_new_user_do_not_depend_on_state_size(tmp_path, path):
    writer = begun(tmp_path)
    users(writer, range(100))
    document, before = path.read_bytes(), journal_path(path).stat().st_size
    users(writer, [100])
    assert journal_path(path).stat().st_size - before < 500
    assert path.read_bytes() == document
    assert "u100" in StateFileFollower(tmp_path).state().accounts["account-1"].users
    writer.close()
    assert state_file.load(path) == writer.state()  # earlier releases read nothing else


def test_commands_handed_in_together_are_durable_together(tmp_path, path):
    writer = StateFileWriter(tmp_path, create=True)
    follower = StateFileFollower(tmp_path)
    commands = [CreateAccount(f"c{number}", account(number)) for number in (1, 2, 1, 3)]
    assert [one.error for one in writer.submit_all(commands)] == ["", "", "", ""]  # the third is the first again
    assert follower.refresh()
    assert follower.state() == writer.state()
    assert len(writer.state().accounts) == 3


@pytest.mark.parametrize("cut", [1, 9, 40, 200])
def test_a_line_that_a_crash_cut_off_is_forgotten_and_overwritten(tmp_path, path, cut):
    writer = begun(tmp_path)
    users(writer, range(3))
    state = writer.state()
    users(writer, [3])
    acknowledged = journal_path(path).stat().st_size - cut
    whole = journal_path(path).read_bytes()
    _, end = state_journal.decode_entries(whole[state_journal.HEADER_BYTES : acknowledged])
    # As after a power failure in the middle of the write: the head says how far acknowledged lines went.
    head = whole[:16] + (state_journal.HEADER_BYTES + end).to_bytes(8, "little")
    crashed = tmp_path / "crashed"
    crashed.mkdir()
    (crashed / STATE_FILE).write_bytes(path.read_bytes())
    (crashed / journal_path(path).name).write_bytes(head + whole[24:acknowledged])
    assert StateFileFollower(crashed).state() == state
    again = StateFileWriter(crashed)
    assert again.state() == state
    users(again, [4])
    assert set(StateFileFollower(crashed).state().accounts["account-1"].users) == {"u0", "u1", "u2", "u4"}


def test_a_damaged_line_is_refused_with_a_way_on(tmp_path, path):
    writer = begun(tmp_path)
    users(writer, range(3))
    journal = journal_path(path)
    whole = journal.read_bytes()
    journal.write_bytes(whole[:300] + bytes([whole[300] ^ 1]) + whole[301:])
    writer._unlock()
    for kind in (StateFileWriter, StateFileFollower):
        with pytest.raises(Corrupt, match="remove this file"):
            kind(tmp_path)
    journal.unlink()
    assert StateFileFollower(tmp_path).state().version == 0


def test_the_document_before_is_complete_with_the_journal(tmp_path, path, small):
    writer = begun(tmp_path)
    users(writer, range(40))
    state = writer.state()
    path.write_bytes(state_file.previous_of(path).read_bytes())
    assert StateFileFollower(tmp_path).state() == state


def test_replaced_document_is_loaded_unchanged(tmp_path, path):
    """By an earlier release, or by an operator: what the journal has belongs to the other one."""
    writer = begun(tmp_path)
    users(writer, range(3))
    writer.close()
    follower = StateFileFollower(tmp_path)
    older, _ = apply(ClusterState(), CreateAccount("x", account(7)))
    state_file.store(path, older)
    assert follower.refresh()
    assert follower.state() == older
    again = StateFileWriter(tmp_path)
    assert again.state() == older
    again.submit(CreateAccount("y", account(8)))
    assert StateFileFollower(tmp_path).state() == again.state()
    assert follower.refresh()
    assert follower.state() == again.state()


def test_a_journal_of_another_document_is_left_out_and_replaced(tmp_path, path):
    """Somebody restored the document alone, from a backup of another day or another server."""
    for name, number in (("one", 1), ("other", 5)):
        writer = StateFileWriter(tmp_path / name, create=True)
        writer.submit(CreateAccount("c1", account(1)))
        users(writer, range(number))
        if name == "one":
            writer.close()
            expected = writer.state()
    (tmp_path / STATE_FILE).write_bytes((tmp_path / "one" / STATE_FILE).read_bytes())
    journal_path(path).write_bytes(journal_path(tmp_path / "other" / STATE_FILE).read_bytes())
    follower = StateFileFollower(tmp_path)
    assert follower.state() == expected
    again = StateFileWriter(tmp_path)
    assert again.state() == expected
    users(again, [9])
    assert follower.refresh()
    assert set(follower.state().accounts["account-1"].users) == {"u0", "u9"}
    assert StateFileFollower(tmp_path).state() == again.state()


_WRITES_FOR_EVER = """
import sys
from itertools import count
from pathlib import Path
from app.adapters.cluster import state_journal as state_files
from app.adapters.cluster.local import StateFileWriter as Writer
from tests.contract.test_state_files import users
state_files.STATE_JOURNAL_BYTES_MIN = 2_000
writer = Writer(Path(sys.argv[1]))
for number in count(writer.state().version):
    users(writer, [number])
    print(writer.state().version, flush=True)
"""


@pytest.mark.system
def test_acknowledged_changes_survive_kill(tmp_path):
    begun(tmp_path).close()
    follower, chance = StateFileFollower(tmp_path), random.Random(7)
    for _ in range(4):
        command = [sys.executable, "-c", _WRITES_FOR_EVER, str(tmp_path)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=Path(__file__).parents[2]) as process:
            assert process.stdout is not None
            for _ in range(chance.randrange(5, 60)):
                process.stdout.readline()
            os.kill(process.pid, signal.SIGKILL)
            acknowledged = int(process.stdout.read().split("\n")[-2:][0] or 0)
        follower.refresh()
        seen = follower.state().version
        writer = StateFileWriter(tmp_path)
        state = writer.state()
        assert acknowledged <= seen <= state.version <= seen + 1
        assert len(state.accounts["account-1"].users) == state.version - 1
        follower.refresh()
        assert follower.state() == state == StateFileFollower(tmp_path).state()
        writer._unlock()


def test_disk_failure_during_write_keeps_old_state_and_next_command_succeeds(tmp_path, path, monkeypatch):
    writer = begun(tmp_path)
    before, follower = writer.state(), StateFileFollower(tmp_path)
    sync = state_journal.os.fdatasync

    def failing(_):
        raise OSError(5, "I/O error")

    monkeypatch.setattr(state_journal.os, "fdatasync", failing)
    with pytest.raises(Unavailable):
        users(writer, [1])
    assert not follower.refresh()
    monkeypatch.setattr(state_journal.os, "fdatasync", sync)
    assert writer.state() == before == StateFileFollower(tmp_path).state()
    users(writer, [2])
    assert follower.refresh()
    assert follower.state() == writer.state() == StateFileFollower(tmp_path).state()
    assert set(follower.state().accounts["account-1"].users) == {"u2"}


def test_failed_document_rewrite_loses_no_changes(tmp_path, path, small, monkeypatch):
    writer = begun(tmp_path)
    replace = state_file.replace_file

    def full(*_, **__):
        raise OSError(28, "no space left")

    monkeypatch.setattr(state_file, "replace_file", full)
    users(writer, range(10))
    assert len(StateFileFollower(tmp_path).state().accounts["account-1"].users) == 10
    monkeypatch.setattr(state_file, "replace_file", replace)
    users(writer, range(10, 20))
    assert StateFileFollower(tmp_path).state() == writer.state()
    assert journal_path(path).stat().st_size < 10_000


@pytest.mark.system
def test_followers_keep_up_with_a_writer_that_never_pauses(tmp_path, small):
    writer = begun(tmp_path)
    wrong = []

    def follow():
        follower, version = StateFileFollower(tmp_path), 0
        while version < 401:
            follower.refresh()
            found = follower.state()
            if found.version < version or len(found.accounts["account-1"].users) != found.version - 1:
                wrong.append((version, found.version))
                return
            version = found.version

    threads = [threading.Thread(target=follow) for _ in range(3)]
    for one in threads:
        one.start()
    users(writer, range(400))
    for one in threads:
        one.join(30)
    assert wrong == []


@pytest.mark.parametrize("seed", range(6))
def test_readers_match_writer_after_any_sequence_of_events(tmp_path, small, seed):
    """Commands, restarts, readers that poll now and then, and whole states of another origin, in any order."""
    chance, writer = random.Random(seed), StateFileWriter(tmp_path, create=True)
    writer.submit(CreateAccount("c1", account(1)))
    followers = [StateFileFollower(tmp_path)]
    for step in range(120):
        match chance.randrange(12):
            case 0:
                writer.close()
                writer = StateFileWriter(tmp_path)
            case 1:
                writer._unlock()  # killed: nothing is tidied up
                writer = StateFileWriter(tmp_path)
            case 2:
                followers.append(StateFileFollower(tmp_path))
            case 3 | 4:
                one = chance.choice(followers)
                one.refresh()
                assert one.state() == writer.state()
            case 5:
                writer.submit(AddKey(f"k{step}", Holder("nobody"), account(2).keys[0]))  # refused: a version too
            case _:
                users(writer, [1_000 * seed + step])
    for one in followers:
        one.refresh()
        assert one.state() == writer.state()


def test_a_mirror_writes_commands_and_whole_states(tmp_path, path):
    first, _ = apply(ClusterState(), CreateAccount("a", account(1)))
    mirror, errors = StateFileMirror(tmp_path), []
    assert mirror.load() is None
    mirror.start(errors.append)
    mirror.save(first)
    while not path.exists():
        pass
    follower = StateFileFollower(tmp_path)
    document = path.read_bytes()
    command = CreateAccount("b", account(2))
    second, _ = apply(first, command)
    mirror.save(second, state_file.encode_command(command))
    while not follower.refresh():
        pass
    assert follower.state() == second
    assert path.read_bytes() == document
    other, _ = apply(second, CreateAccount("c", account(3)))
    mirror.save(other)  # whole: a command between them was not seen
    while not follower.refresh():
        pass
    assert follower.state() == other
    mirror.close()
    assert errors == []
    assert StateFileMirror(tmp_path).load() == other == state_file.load(path)
