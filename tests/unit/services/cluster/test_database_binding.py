"""The gateways of a cluster share one database, and no gateway serves from another."""

import itertools
import json
import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.adapters.cluster.state_file import StateCodec
from app.adapters.metadata.store import SqliteStore
from app.core import limits
from app.core.cluster import ClusterState, Command, Outcome, apply
from app.core.cluster.commands import FoundCluster, RaiseFormats, RecordDatabase
from app.core.cluster.database import DatabaseMark
from app.core.cluster.machines import Roster
from app.core.cluster.origin import Origin
from app.core.cluster.state import DATABASE_POSITIONS
from app.core.errors import CommandRefused, Unavailable, WrongDatabase
from app.core.health.census_report import CensusReport
from app.core.model import Bucket
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.core.s3.acl import POLICY_CONFIG
from app.services.background.pauses import read_pause
from app.services.cluster.census_exchange import as_of, basis_of
from app.services.cluster.database_binding import BindingHooks, DatabaseBinding
from app.services.cluster.serving_gateways import ServingGateways
from app.services.context import ClockAndIds
from app.services.database_harm import older_database_harm
from app.services.isolation import ISOLATION_NOTE, confirm_restore, is_isolated
from migrations.run import migrate_sqlite

SOURCES = ClockAndIds(lambda: 1_800_000_000_000, lambda: os.urandom(16))


class Managers:
    """Commands applied at once, in memory."""

    def __init__(self, formats: int = DATABASE_POSITIONS) -> None:
        self._state = ClusterState()
        self.now_s = 0.0
        self.serving: list[str] | None = []  # other gateways; None: the managers are unreachable
        self.meanwhile = lambda: None
        self.submit(FoundCluster("1", "c" * 32, 16))
        self.submit(RaiseFormats("2", formats))

    def state(self) -> ClusterState:
        return self._state

    def submit(self, command: Command) -> Outcome:
        self._state, outcome = apply(self._state, command)
        return outcome

    def close(self) -> None: ...

    def fetch_health(self) -> dict[str, NodeHealth]:
        if self.serving is None:
            raise Unavailable("no manager")
        return {name: NodeHealth(name, True, 0, NodeReport(name, "metadata", 0)) for name in self.serving}

    def advance(self, seconds: float) -> None:
        self.now_s += seconds
        self.meanwhile()

    def restored(self) -> "Managers":
        copy = Managers()
        copy._state = replace(self._state, restored="r" * 32, origin=Origin(is_copy=True))
        return copy


class Gateway:
    """The agent process of a gateway on SQLite. `remembered`: from an earlier run."""

    def __init__(self, path: Path, managers: Managers, remembered: int = 0) -> None:
        migrate_sqlite(path)
        self.store, self.remembered = SqliteStore(path), remembered
        self.database = self.store.verify_against(
            lambda: DatabaseMark(
                managers.state().database_id, max(managers.state().database_position, self.remembered)
            ),
            itertools.count().__next__,
            0,
            managers.state,
        )
        self.managers = managers
        others = ServingGateways("own", path.name, managers.fetch_health, lambda: managers.now_s)
        self.log = Mock()
        hooks = BindingHooks(self._remember, self.log, lambda: managers.now_s, managers.advance, others.observe)
        self.created = Mock()
        self.binding = DatabaseBinding(self.database, managers, SOURCES, hooks._replace(created=self.created))

    def _remember(self, mark: DatabaseMark) -> None:
        self.remembered = mark.position

    def step(self) -> None:
        self.binding.check()
        self.binding.record()

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            self.step()
            self.managers.advance(1)

    def check_readiness(self, now_s: float) -> None:
        self.store.lease_take("ready/live", "live", int(now_s * 1000), 1_000)

    def write(self) -> None:
        self.store.bucket_create(Bucket(os.urandom(16), os.urandom(8).hex(), "o" * 64, 1))

    def close(self) -> None:
        self.store.close()


class Copies:
    """A cluster whose database `new.db` has one change more than its copy `old.db`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.managers, self._directory, self._stack = Managers(), directory, stack
        with closing(Gateway(directory / "old.db", self.managers)) as first:
            first.step()
            first.write()
        shutil.copy(directory / "old.db", directory / "new.db")
        self.current = self.start("new.db")
        self.current.write()

    def start(self, name: str, managers: Managers | None = None, remembered: int = 0) -> Gateway:
        gateway = Gateway(self._directory / name, managers or self.managers, remembered)
        return self._stack.enter_context(closing(gateway))


@pytest.fixture
def copies(tmp_path: Path) -> Iterator[Copies]:
    with ExitStack() as stack:
        yield Copies(tmp_path, stack)


def test_gateway_with_a_full_disk_still_records_the_position_in_the_control_state(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(Gateway, "_remember", Mock(side_effect=OSError("No space left on device")))
    with closing(Gateway(tmp_path / "one.db", Managers())) as gateway:
        gateway.step()
        gateway.write()
        gateway.run(60)
        assert gateway.managers.state().database_position


def test_first_gateway_binds_its_database_and_the_next_uses_it(copies: Copies) -> None:
    managers = Managers()
    first, second = copies.start("one.db", managers), copies.start("one.db", managers)
    with pytest.raises(Unavailable):
        first.binding.require_bound()
    first.step()
    second.step()
    second.binding.require_bound()
    assert first.binding.unbound_reason() == second.binding.unbound_reason() == ""
    assert len(managers.state().database_id) == 32


@pytest.mark.parametrize(
    ("name", "reason"), [("empty.db", "is empty"), ("old.db", "older"), ("other.db", "is database")]
)
def test_wrong_database_is_refused_until_it_is_accepted(copies: Copies, name: str, reason: str) -> None:
    copies.current.step()
    copies.start("other.db", Managers()).step()
    wrong = copies.start(name)
    for _ in range(5):
        wrong.step()
    assert reason in wrong.binding.unbound_reason()
    for use in (lambda: wrong.store.bucket_get("any"), wrong.write, lambda: wrong.store.blobs_due(1, 1)):
        with pytest.raises(WrongDatabase, match="accept-database"):
            use()
    assert wrong.binding.accept().accepted
    wrong.write()
    wrong.step()
    pause = read_pause(wrong.store)
    assert pause is not None
    assert pause.lifecycle
    assert copies.current.binding.unbound_reason()


@pytest.mark.parametrize("name", ["old.db", "other.db"])
def test_acceptance_invalidates_the_last_census_before_any_heartbeat(copies: Copies, name: str) -> None:
    census = CensusReport(basis=basis_of(copies.managers.state()))
    copies.current.step()
    copies.start("other.db", Managers()).step()
    assert not as_of(copies.managers.state(), census).unconfirmed
    assert copies.start(name).binding.accept().accepted
    assert "the database" in as_of(copies.managers.state(), census).unconfirmed


def test_accepting_the_right_database_changes_nothing(copies: Copies) -> None:
    accepted, mark = copies.current.binding.accept()
    assert (accepted, mark.position, read_pause(copies.current.store)) == (False, 2, None)


def test_older_database_does_not_catch_up_through_a_gateway_that_knows_less(copies: Copies) -> None:
    unaware = copies.start("old.db")
    unaware.step()
    aware = copies.start("old.db", remembered=2)
    aware.step()
    assert "lacks changes up to position 2" in unaware.binding.unbound_reason()


def test_only_changes_of_buckets_and_objects_advance_the_position(copies: Copies) -> None:
    store = copies.current.store
    store.note_put("any", b"")
    store.lease_take("any", "me", 1, 1)
    store.outbox_step(1, 1, 1)
    assert copies.current.database.verify().position == 2


def test_position_is_recorded_at_a_limited_rate_and_survives_a_snapshot(copies: Copies) -> None:
    managers, gateway = copies.managers, copies.current
    gateway.step()
    version = managers.state().version
    for _ in range(10):
        gateway.write()
        gateway.step()
    assert managers.state().version == version
    for _ in range(3):
        managers.now_s += limits.POSITION_RECORD_SECONDS
        gateway.step()
    assert managers.state().version == version + 1
    managers.submit(RecordDatabase("late", managers.state().database_id, 3))
    assert managers.submit(RecordDatabase("foreign", "f" * 32, 99)).error == "InvalidInput"
    decoded = StateCodec().decode(StateCodec().encode(managers.state()))
    assert (decoded.database_id, decoded.database_position) == (managers.state().database_id, 12)


def test_nothing_new_is_sent_to_managers_of_an_earlier_release(copies: Copies) -> None:
    managers = Managers(formats=DATABASE_POSITIONS - 1)
    gateway = copies.start("one.db", managers)
    gateway.step()
    version = managers.state().version
    gateway.write()
    gateway.step()
    with pytest.raises(CommandRefused, match="Upgrade every node"):
        copies.start("old.db", managers).binding.accept()
    empty = copies.start("empty.db", managers, gateway.remembered)
    assert empty.binding.accept().accepted
    empty.step()
    assert (managers.state().version, empty.binding.unbound_reason()) == (version, "")


def test_restore_procedure_can_request_the_acceptance(copies: Copies, tmp_path: Path) -> None:
    copies.current.step()
    with closing(SqliteStore(tmp_path / "old.db")) as restored:
        restored.note_put("cluster/accept-database", b"")
    gateway = copies.start("old.db")
    gateway.run(5)
    assert gateway.binding.unbound_reason() == ""
    assert read_pause(gateway.store) is not None
    assert not gateway.database.is_acceptance_requested()


def test_a_running_gateway_reads_the_request_for_acceptance_only_after_a_refusal(
    copies: Copies, tmp_path: Path
) -> None:
    gateway = copies.current
    gateway.run(5)
    gateway.database.is_acceptance_requested = Mock(wraps=gateway.database.is_acceptance_requested)
    gateway.run(5)
    gateway.database.is_acceptance_requested.assert_not_called()
    with closing(SqliteStore(tmp_path / "new.db")) as restored:
        restored.note_put("cluster/accept-database", b"")
    with pytest.raises(WrongDatabase, match="was restored"):
        gateway.write()
    gateway.run(30)
    assert gateway.binding.unbound_reason() == ""
    assert read_pause(gateway.store) is not None


@pytest.mark.parametrize("made_by", ["database restore", "an SQL dump"])
def test_a_spare_gateway_on_a_copy_neither_stops_the_others_nor_collects(
    copies: Copies, tmp_path: Path, made_by: str
) -> None:
    if made_by == "database restore":
        with closing(SqliteStore(tmp_path / "old.db")) as restored:
            restored.note_put("cluster/accept-database", b"")
    spare = copies.start("old.db")  # it has the last recorded position
    copies.managers.serving = ["live"]
    spare.run(60)
    with pytest.raises(CommandRefused, match="in use by live"):
        spare.binding.accept()
    copies.managers.serving = []  # a restart
    spare.run(60)
    with pytest.raises(WrongDatabase):
        spare.store.blobs_due(1, 1)
    assert copies.current.binding.unbound_reason() == ""
    assert spare.binding.accept().accepted
    spare.write()


def test_acceptance_waits_for_the_managers_and_outlasts_stale_heartbeats(copies: Copies, tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "old.db")) as restored:
        restored.note_put("cluster/accept-database", b"")
    gateway = copies.start("old.db")
    for serving, seconds in ((None, 60), (["stopped"], 10), ([], 5)):
        assert "was restored" in gateway.binding.unbound_reason()
        copies.managers.serving = serving
        gateway.run(seconds)
    gateway.write()


def test_database_is_called_a_copy_only_after_the_other_gateways_had_time_to_write(copies: Copies) -> None:
    spare = copies.start("old.db")
    copies.managers.serving = ["live"]
    spare.run(2)
    with pytest.raises(WrongDatabase, match="checking that the other gateways"):
        spare.write()
    spare.log.assert_not_called()
    spare.run(60)
    with pytest.raises(WrongDatabase, match="may be a copy"):
        spare.write()
    assert [call.args[:2] for call in spare.log.call_args_list] == [("error", "database refused")]


@pytest.mark.parametrize("is_node", [False, True])
def test_only_separate_roles_are_advised_to_correct_the_address_of_a_copy(copies: Copies, is_node: bool) -> None:
    if is_node:
        copies.managers._state = replace(copies.managers.state(), roster=Roster(1))
    spare = copies.start("old.db")
    copies.managers.serving = ["live"]
    spare.run(60)
    reason = spare.binding.unbound_reason()
    assert ("may be a copy" in reason, "metadata_url" in reason) == (True, not is_node)


def test_only_a_hint_is_read_from_a_wrong_database(copies: Copies) -> None:
    wrong = copies.start("empty.db")
    wrong.step()
    assert wrong.store.prefixes_in_use(["events"], [], is_hint=True) == (set(), set())
    with pytest.raises(WrongDatabase):
        wrong.store.prefixes_in_use(["events"], [])


def test_a_gateway_may_reach_the_shared_database_at_another_address(copies: Copies) -> None:
    managers, gateway = copies.managers, copies.start("new.db")
    managers.serving, managers.meanwhile = ["live"], lambda: copies.current.check_readiness(managers.now_s)
    gateway.run(2)
    gateway.write()


def test_a_drill_refuses_the_database_of_its_original_and_a_recovery_uses_it(copies: Copies) -> None:
    managers = copies.managers.restored()
    managers.meanwhile = lambda: copies.current.check_readiness(managers.now_s)
    gateway = copies.start("new.db", managers)
    gateway.run(30)
    with pytest.raises(WrongDatabase, match="the original may still use"):
        gateway.write()
    with pytest.raises(CommandRefused, match="follow other managers"):
        gateway.binding.accept()
    confirm_restore(managers, "confirmed")
    gateway.write()
    assert not is_isolated(gateway.store)


@pytest.mark.parametrize("note", [None, b"name of a backup"])
def test_a_dump_is_isolated_until_the_recovery_is_confirmed(copies: Copies, tmp_path: Path, note: bytes | None) -> None:
    with closing(SqliteStore(tmp_path / "old.db")) as restored:
        restored.note_put(ISOLATION_NOTE, note)
    drill = copies.start("old.db", copies.managers.restored())
    assert drill.binding.accept().accepted
    drill.run(5)
    assert is_isolated(drill.store)
    assert "another restored copy" in copies.start("old.db").binding.unbound_reason()
    confirm_restore(drill.managers, "confirmed")
    drill.step()
    assert is_isolated(drill.store) == bool(note)


def test_the_public_buckets_of_an_older_database_are_listed(copies: Copies) -> None:
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::open/*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    copies.current.store.bucket_create(Bucket(os.urandom(16), "open", "o" * 64, 1, configs={POLICY_CONFIG: policy}))
    harm = older_database_harm(copies.current.store)
    assert [(one.kind, one.examples) for one in harm] == [("public", ("open",)), ("unlocked", ())]


def undo_last_change(path: Path) -> None:
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE write_position SET changes = changes - 1 WHERE slot = 0")


def test_a_crash_may_undo_a_position_that_was_only_read(copies: Copies, tmp_path: Path) -> None:
    reader = copies.start("new.db")
    mark = reader.database.verify()
    undo_last_change(tmp_path / "new.db")
    with pytest.raises(Unavailable, match="restarted"):
        reader.database.make_durable(mark)
    reader.write()
    reader.step()
    assert (reader.binding.unbound_reason(), reader.remembered) == ("", 2)


@pytest.mark.parametrize("confirm", [Gateway.write, Gateway.step])
def test_a_position_is_required_after_a_later_commit(copies: Copies, tmp_path: Path, confirm) -> None:
    confirm(gateway := copies.start("new.db"))
    undo_last_change(tmp_path / "new.db")
    assert "older copy" in gateway.binding.unbound_reason()


def test_only_a_database_without_an_id_counts_as_created(tmp_path: Path) -> None:
    """The second cluster takes over a database, as when a server is converted."""
    for expected in (1, 0):
        with closing(Gateway(tmp_path / "zapfs.db", Managers())) as gateway:
            gateway.run(2)
            assert gateway.created.call_count == expected
