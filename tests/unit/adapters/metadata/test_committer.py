"""The committer and its workers in one process, on a real database and a real socket."""

import dataclasses
import os
import stat
import typing
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

import gevent
import pytest
from gevent import socket

from app.adapters.metadata import objects, sqlite
from app.adapters.metadata.committer import messages
from app.adapters.metadata.committer.channel import Channel
from app.adapters.metadata.committer.client import REQUEST_COST_SECONDS, Payoff
from app.adapters.metadata.committer.messages import WriteRequest
from app.adapters.metadata.committer.server import Committer
from app.adapters.metadata.sqlite import BatchReport, GroupCommit
from app.adapters.metadata.store import SqliteStore
from app.adapters.standby.link import commits_stopped
from app.core.callbacks import do_nothing
from app.core.errors import Conflict, Missing, OutcomeUnknown, S3Error
from app.core.limits import MIB
from app.core.model import Attributes, Content, Task
from app.ports.metadata import Completion
from tests.support.committer import always_sharing
from tests.support.empty_database import ensure_database
from tests.support.metadata_values import BUCKET, bucket, chunked, entry, inline, marker, part, upload, version
from tests.support.waiting import until

DATABASE, SOCKET = "zapfs.db", Path("committer")


class Machine:
    """A database with one bucket. `outcomes` and `bugs`: as the committer reported them."""

    def __init__(self, stack):
        self._stack = stack
        self.outcomes, self.bugs = Counter(), []
        self.direct = stack.enter_context(closing(SqliteStore(DATABASE)))
        self.direct.bucket_create(bucket())

    def committer(self):
        return Committer(DATABASE, SOCKET, lambda outcome: self.outcomes.update([outcome]), self.bugs.append)

    def worker(self):
        return self._stack.enter_context(closing(always_sharing(SqliteStore(DATABASE, SOCKET, 8))))

    def keys(self):
        return [listed.key for listed in self.direct.currents_scan(BUCKET, b"", True, None, 100)]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    ensure_database(tmp_path / DATABASE)
    with ExitStack() as stack:
        yield Machine(stack)


@pytest.fixture
def committer(machine):
    with closing(machine.committer()) as running:
        yield running


def wait_for_queue(committer, length):
    until(lambda: len(committer.database._writer._queue) == length)


def must_be_absent(found):
    if found is not None:
        raise S3Error("PreconditionFailed")


def events(changed):
    return {"events": [Task(changed.key + b"%d" % changed.seq, 0, changed.ref_id)]}


def test_workers_share_one_transaction_and_get_no_reply_before_its_commit(machine, committer, monkeypatch):
    commit, replies_at_commit = GroupCommit._commit, []
    monkeypatch.setattr(
        GroupCommit, "_commit", lambda *args: (commit(*args), replies_at_commit.append(machine.outcomes.total()))[0]
    )
    with commits_stopped(DATABASE):
        writes = [gevent.spawn(machine.worker().commit, inline(b"%d" % number)) for number in range(4)]
        wait_for_queue(committer, 4)
    assert [write.get().key for write in writes] == machine.keys()
    assert (replies_at_commit, machine.outcomes) == ([0], {"committed": 4})


def test_socket_is_closed_to_other_users_with_any_umask(machine):
    umask = os.umask(0)
    try:
        with closing(machine.committer()):
            assert stat.S_IMODE(SOCKET.stat().st_mode) == 0o600
    finally:
        os.umask(umask)
    assert not SOCKET.exists()


def test_check_that_passed_on_an_outdated_version_is_run_again(machine, committer):
    with commits_stopped(DATABASE):
        writes = [gevent.spawn(attempt, machine.worker(), inline(b"key")._replace(check=must_be_absent)) for _ in "ab"]
        wait_for_queue(committer, 2)
    winner, loser = sorted((write.get() for write in writes), key=lambda outcome: isinstance(outcome, S3Error))
    assert (machine.direct.current(BUCKET, b"key"), loser.code) == (winner, "PreconditionFailed")
    assert machine.outcomes == {"committed": 1, "returned": 1}


def attempt(store, commit):
    try:
        return store.commit(commit)
    except (S3Error, OutcomeUnknown) as error:
        return error


def test_change_of_only_the_attributes_invalidates_a_rehearsed_check(machine, committer):
    def must_be_untagged(found):
        if found.attributes.tags:
            raise S3Error("AccessDenied")

    kept = machine.direct.commit(inline(b"key"))
    with commits_stopped(DATABASE):
        tag = gevent.spawn(machine.worker().version_amend, BUCKET, b"key", None, lambda _: Attributes(tags={"a": "b"}))
        wait_for_queue(committer, 1)
        write = gevent.spawn(attempt, machine.worker(), inline(b"key")._replace(replaced_check=must_be_untagged))
        wait_for_queue(committer, 2)
    assert (tag.get().ref_id, write.get().code) == (kept.ref_id, "AccessDenied")


def test_refusal_on_an_outdated_version_is_not_raised(machine, committer):
    machine.direct.commit(inline(b"key"))
    with commits_stopped(DATABASE):
        delete = gevent.spawn(machine.worker().delete_current, BUCKET, b"key", marker(b"key"))
        wait_for_queue(committer, 1)
        write = gevent.spawn(machine.worker().commit, inline(b"key")._replace(check=must_be_absent))
        wait_for_queue(committer, 2)
    assert delete.get().removed.ref_id != write.get().ref_id == machine.direct.current(BUCKET, b"key").ref_id


def test_events_name_the_version_that_was_committed(machine, committer):
    with commits_stopped(DATABASE):
        writes = [gevent.spawn(machine.worker().commit, inline(b"key")._replace(announce=events)) for _ in "ab"]
        wait_for_queue(committer, 2)
    expected = sorted(events(write.get())["events"][0] for write in writes)
    assert machine.direct.tasks_scan("events", b"", 10) == expected
    assert [task.task_id for task in expected] == [b"key1", b"key2"]


def test_refusals_and_store_errors_reach_the_caller(machine, committer):
    worker = machine.worker()
    worker.commit(inline(b"key"))
    assert attempt(worker, inline(b"key")._replace(check=must_be_absent)).code == "PreconditionFailed"
    with pytest.raises(Missing):
        worker.commit(inline(b"key", bucket_id=b"X" * 16))
    with pytest.raises(Conflict, match="garbage-collected"):
        worker.commit(chunked(b"key", entry("absent"), uploaded=False))
    assert machine.outcomes == {"committed": 1, "refused": 1, "failed": 2}


def test_renames_completions_and_large_messages_are_not_returned(machine, committer):
    worker, begun = machine.worker(), upload(b"whole")
    worker.commit(inline(b"old", bytes(2 * MIB)))
    rename = chunked(b"new", entry("a"))._replace(moved_from=(b"old", do_nothing), announce=events)
    worker.commit(rename._replace(check=must_be_absent, replaced_check=do_nothing))
    worker.upload_create(begun)
    first = part(begun.upload_id, 1, entry("b"))
    worker.part_commit(first)
    worker.complete_upload(Completion(version(b"whole", begun.upload_id), [first.part], must_be_absent, None, events))
    assert (machine.keys(), machine.outcomes) == ([b"new", b"whole"], {"committed": 5})
    assert [task.task_id for task in worker.tasks_scan("events", b"", 10)] == [b"new1", b"old1", b"whole1"]


def test_queued_request_of_a_worker_that_exited_is_dropped(machine, committer):
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(str(SOCKET))
    channel = Channel(connection)
    with commits_stopped(DATABASE):
        channel.send(0, messages.encode(WriteRequest(messages.OPERATIONS.index(objects.commit), [inline(b"dead")])))
        living = gevent.spawn(machine.worker().commit, inline(b"living"))
        wait_for_queue(committer, 2)
        channel.close()
    living.get()
    assert (machine.keys(), machine.outcomes) == ([b"living"], {"committed": 1, "dropped": 1})


def test_request_is_repeated_only_if_the_committer_cannot_have_received_it(machine):
    worker = machine.worker()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(SOCKET))
        listener.listen()
        sent = gevent.spawn(attempt, worker, inline(b"sent"))
        unsent = gevent.spawn(attempt, worker, inline(b"too large for the socket", bytes(16 * MIB)))
        with listener.accept()[0] as connection:
            connection.recv(1)
    assert isinstance(sent.get(), OutcomeUnknown)
    assert [unsent.get().key] == machine.keys()


def test_workers_commit_by_themselves_between_two_committers(machine):
    worker = machine.worker()
    for number in range(2):
        worker.commit(inline(b"alone %d" % number))
        with closing(machine.committer()):
            worker.commit(inline(b"shared %d" % number))
    assert (len(machine.keys()), machine.outcomes) == (4, {"committed": 2})


def test_stopping_committer_replies_to_every_request_that_was_sent(machine):
    committer, worker = machine.committer(), machine.worker()
    with commits_stopped(DATABASE):
        queued = gevent.spawn(worker.commit, inline(b"queued"))
        wait_for_queue(committer, 1)
        stop = gevent.spawn(committer.close)
        until(lambda: committer._listener.fileno() < 0)
        late = gevent.spawn(worker.commit, inline(b"late"))
        until(lambda: not worker._database._committer._connection.is_usable())
    stop.get()
    assert ([late.get().key, queued.get().key], machine.outcomes) == (machine.keys(), {"committed": 1})


def test_bug_after_the_commit_is_reported_and_the_write_is_not_repeated(machine, committer, monkeypatch):
    commit = GroupCommit._commit
    monkeypatch.setattr(GroupCommit, "_commit", lambda *args: commit(*args) / 0)
    assert isinstance(attempt(machine.worker(), inline(b"key")), OutcomeUnknown)
    assert (machine.direct.current(BUCKET, b"key").seq, [*map(type, machine.bugs)]) == (1, [TypeError])


def test_value_of_an_unlisted_type_is_committed_by_the_worker(machine, committer):
    class Text(str):
        __slots__ = ()

    commit = inline(b"key")
    machine.worker().commit(commit._replace(version=commit.version._replace(etag=Text("e"))))
    assert (machine.keys(), machine.outcomes) == ([b"key"], {})


def test_messages_keep_their_types():
    values = [(1, [2]), frozenset([b"a"]), {b"k": ("\udc80",)}, Content(b"", 0), upload(), Attributes(tags={"a": ""})]
    assert repr(messages.decode(messages.encode(WriteRequest(0, values)))) == repr(WriteRequest(0, values))


def records_in(annotation):
    if isinstance(annotation, type) and (dataclasses.is_dataclass(annotation) or hasattr(annotation, "_fields")):
        yield annotation
    for argument in typing.get_args(annotation):
        yield from records_in(argument)


def test_every_record_in_an_operation_can_be_sent():
    users = (*messages.OPERATIONS, *messages._RECORDS)
    found = {kind for user in users for hint in typing.get_type_hints(user).values() for kind in records_in(hint)}
    assert found - set(messages._RECORDS) == set()


@pytest.mark.parametrize(
    ("workers", "operations", "has_waited", "commit_seconds", "pays"),
    [(16, 1, False, 0.008, False), (4, 8, True, 0.008, True), (4, 8, True, 0.003, False), (16, 2, True, 0.001, True)],
    ids=["lone request", "slow disk", "fast disk and few workers", "fast disk and many workers"],
)
def test_committer_is_used_only_where_it_saves_time(workers, operations, has_waited, commit_seconds, pays):
    payoff = Payoff(workers)
    assert not payoff.is_positive()
    for _ in range(20):
        payoff.add_own_batch(BatchReport(operations, has_waited, commit_seconds))
    assert payoff.is_positive() == pays


def test_workers_that_wait_for_slow_commits_begin_and_continue_to_share(machine, committer, monkeypatch):
    commit = GroupCommit._commit
    monkeypatch.setattr(GroupCommit, "_commit", lambda *args: (0.008, commit(*args)[1]))
    lock = GroupCommit._lock
    monkeypatch.setattr(GroupCommit, "_lock", lambda writer: lock(writer) or True)
    with closing(SqliteStore(DATABASE, SOCKET, 8)) as one, closing(SqliteStore(DATABASE, SOCKET, 8)) as other:
        for _ in range(20):
            gevent.joinall([gevent.spawn(worker.commit, inline(b"key")) for worker in (one, other)], raise_error=True)
    assert machine.outcomes == {"committed": 38}


def test_commits_that_were_delayed_do_not_make_a_fast_disk_count_as_slow(machine, monkeypatch):
    commit, durations, reports = GroupCommit._commit, iter([0.001, 0.05, 0.05]), []
    monkeypatch.setattr(GroupCommit, "_commit", lambda *args: (next(durations), commit(*args)[1]))
    with closing(sqlite.SqliteDatabase(DATABASE, reports.append)) as database:
        for _ in range(3):
            database.change(objects.commit, inline(b"key"))
    assert [report.commit_seconds for report in reports] == [0.001] * 3


def test_worker_commits_by_itself_again_after_a_few_lone_requests(machine, committer):
    with closing(SqliteStore(DATABASE, SOCKET, 8)) as worker:
        worker.commit(inline(b"key"))
        assert not machine.outcomes
        worker._database.payoff.add(1000 * REQUEST_COST_SECONDS, 1)
        for _ in range(20):
            worker.commit(inline(b"key"))
    assert 0 < machine.outcomes["committed"] < 10


def test_size_of_the_log_does_not_depend_on_the_number_of_processes(machine, monkeypatch):
    monkeypatch.setattr(sqlite, "WAL_BYTES_MAX", MIB)
    stores, frames = [machine.worker() for _ in range(4)], []
    for number in range(120):
        store = stores[number % len(stores)]
        store.commit(inline(b"%d" % number, bytes(16_000)))
        checkpointer = store._database._checkpointer
        if checkpointer._job is not None:
            checkpointer._job.wait()
        frames.append(checkpointer._index.committed().frames)
    assert MIB / 2 < sqlite.log_bytes(max(frames)) < MIB
