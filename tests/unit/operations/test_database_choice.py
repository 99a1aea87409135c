"""Which database a `zapfs server` starts with after each kind of accident, and when it refuses to start."""

import itertools
import shutil
import sqlite3
import subprocess
from argparse import Namespace
from contextlib import closing, nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from app.adapters.cluster.local import StateFileWriter
from app.adapters.standby.files import CONTROL_STATE
from app.adapters.standby.page_sums import PageSums
from app.adapters.standby.wal_frames import frame_heads, page_offset
from app.cli import database_commands, main
from app.core.cluster import Limits, Scope, SetLimits
from app.core.cluster.commands import SetDeviceState
from app.core.errors import Missing
from app.core.garbage_collection import PAUSE_NOTE, Pause
from app.core.placement.cluster_map import OUT
from app.operations.database import state_files
from app.operations.node import server_places
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.operations.storage.known_devices import KnownDevices
from app.services.isolation import is_isolated
from tests.support.stopped_server import Machine, contents, flip, flip_text

pytestmark = pytest.mark.system

DATABASE = "data/metadata/zapfs.db"


@pytest.fixture
def one(tmp_path, monkeypatch) -> Machine:
    return Machine(tmp_path / "one", monkeypatch)


@pytest.fixture
def four(tmp_path, monkeypatch) -> Machine:
    return Machine(tmp_path / "four", monkeypatch, "abcd")


def accept(machine: Machine, source: Path | None = None, *, empty: bool = False, force: bool = False) -> int:
    return database_commands.run(Namespace(verb="accept", source=source, empty=empty, force=force), machine.settings)


def status(machine: Machine) -> int:
    return database_commands.run(Namespace(verb="status"), machine.settings)


def is_paused(machine: Machine) -> bool:
    with machine.store() as store:
        try:
            return Pause.decode(store.note_get(PAUSE_NOTE)).lifecycle
        except Missing:
            return False


def change_control_state(machine: Machine, number: int) -> None:
    copy = server_places.copied_files(machine.in_use, CONTROL_STATE)
    with closing(StateFileWriter(machine.directory.cluster, copy=copy)) as writer:
        assert not writer.submit(SetLimits(f"id-{number}", Scope("all"), Limits(objects=number))).error


def lose_power(machine: Machine) -> None:
    with closing(PageSums(machine.directory.database)) as sums:
        sums.write_head(sums.head()._replace(boot=b"another boot"))


def wrong_database(machine: Machine, monkeypatch, how: str) -> Path:
    """Write twice, then have the accident; returns the right file."""
    machine.run("first")
    older = machine.save(DATABASE)
    machine.run("second")
    right, path = machine.save(DATABASE), machine.root / DATABASE
    if how == "foreign":
        other = Machine(machine.root.with_name("other"), monkeypatch)
        other.run(*"abcdefgh")
        older = other.root / DATABASE
    {
        "deleted": path.unlink,
        "emptied": lambda: path.write_bytes(b""),
        "halved": lambda: path.write_bytes(right.read_bytes()[: right.stat().st_size // 2]),
        "zeroed": lambda: path.write_bytes(bytes(4096) + right.read_bytes()[4096:]),
        "flipped": lambda: flip_text(path, b"test/second"),
        "older": lambda: shutil.copy(older, path),
        "foreign": lambda: shutil.copy(older, path),
    }[how]()
    return right


ACCIDENTS = {
    "deleted": "is missing",
    "emptied": "is empty",
    "halved": "is damaged",
    "zeroed": "is damaged",
    "flipped": "failed the checksum test",
    "older": "is older than the data",
    "foreign": "belongs to another server",
}


@pytest.mark.parametrize("how", ACCIDENTS)
def test_one_disk_refuses_a_wrong_database_until_the_right_one_is_back(one, monkeypatch, how):
    right = wrong_database(one, monkeypatch, how)
    assert status(one) == 1
    for _ in range(2):
        with pytest.raises(InvalidSetting, match=f"{ACCIDENTS[how]}.*zapfs database accept"):
            one.start()
    with pytest.raises(InvalidSetting, match=ACCIDENTS[how]):
        database_commands.migrate_server(one.settings)
    one.put_back(DATABASE, right)
    one.start()
    assert one.names() == ["first", "second"]


@pytest.mark.parametrize("how", ACCIDENTS)
def test_four_disks_fail_over_from_a_wrong_database_and_keep_it(four, monkeypatch, how):
    wrong_database(four, monkeypatch, how)
    wrong = contents(four.root / "data/metadata").get(four.root / DATABASE)
    printed = four.start()
    assert ACCIDENTS[how] in printed
    assert "failing over to the standby" in printed
    assert four.names() == ["first", "second"]
    assert four.directory.root == four.root / "data"
    assert len(four.standbys()) == 2
    assert how in ("deleted", "older") or wrong in contents(four.root / "data/set-aside").values()


@pytest.mark.parametrize("lost", list(itertools.combinations(["data", *"abcd"], 2)), ids="+".join)
def test_any_two_of_five_disks_may_be_lost(four, lost):
    four.start()
    with four.killed():
        four.put("one", "two")
    change_control_state(four, 7)
    version = state_files.read_state(four.directory.root).version
    four.lose(*lost)
    four.start()
    assert four.names() == ["one", "two"]
    assert state_files.read_state(four.directory.root).version >= version
    assert len(four.standbys()) == 2


def test_a_lost_disk_that_returns_is_outdated_and_gets_the_database_back(four):
    four.run("one")
    four.lose("data")
    assert "data is gone; failing over" in four.run("two")
    assert four.directory.root != four.root / "data"
    assert server_places.with_database(four.settings).data_dir == four.directory.root
    four.bring_back("data")
    assert "back to" in four.start()
    assert (four.directory.root, four.names()) == (four.root / "data", ["one", "two"])
    assert not list(four.root.glob("**/set-aside/*/metadata"))


def test_the_mount_point_of_a_lost_disk_is_left_empty(four):
    four.run("one")
    four.lose("data", "a")
    for name in ("data", "a"):
        (four.root / name).mkdir()
    four.run("two")
    four.start()
    assert [*(four.root / "data").iterdir(), *(four.root / "a").iterdir()] == []


def test_a_standby_that_missed_changes_is_used_only_when_an_operator_accepts_it(four):
    four.run("one")
    first, second = four.standbys()
    four.lose(first)
    four.run("two")
    current = four.standbys()
    four.bring_back(first)
    four.lose("data", *current)
    with pytest.raises(CannotStart, match=f"accept --from {four.place(first).root}"):
        four.start()
    assert second in current
    assert not (four.root / "data").exists()
    assert accept(four, four.place(first).root) == 0
    four.start()
    assert four.names() == ["one"]
    assert is_paused(four)


def test_a_standby_whose_own_record_is_outdated_is_not_used_while_most_disks_are_absent(tmp_path, monkeypatch):
    two = Machine(tmp_path, monkeypatch, "ab")
    two.run("one")
    two.lose("a")
    two.run("two")
    two.bring_back("a")
    two.lose("data", "b")
    with pytest.raises(CannotStart, match=r"too many disks are absent.*accept --from"):
        two.start()
    two.bring_back("data", "b")
    two.start()
    assert two.names() == ["one", "two"]


@pytest.mark.parametrize("is_marked_out", [True, False])
def test_a_disk_that_was_marked_out_does_not_count_as_absent(tmp_path, monkeypatch, is_marked_out):
    three = Machine(tmp_path, monkeypatch, "abc", data_on="a")
    three.run("one")
    three.start()
    failed = min(set("bc") - set(three.standbys()))
    device_id = KnownDevices(three.directory.root).read()[str(tmp_path / failed)]
    copy = server_places.copied_files(three.in_use, CONTROL_STATE)
    with closing(StateFileWriter(three.directory.cluster, copy=copy)) as writer:
        numbers = tuple(n for n, one in writer.state().placement.devices.items() if one.device_id == device_id)
        assert not (is_marked_out and writer.submit(SetDeviceState("id", numbers, OUT, silent=True)).error)
    three.stop()
    three.lose(failed, "a")
    with nullcontext() if is_marked_out else pytest.raises(CannotStart, match="too many disks are absent"):
        assert "they have newer changes" in three.start()
        assert (three.names(), is_paused(three)) == (["one"], True)


def test_a_former_primary_does_not_start_without_the_disks_that_took_over(four):
    four.run("one")
    four.lose("data", "d")
    four.run("two")
    four.bring_back("data", "d")
    for absent in ("abc", "abcd"):
        four.lose(*absent)
        with pytest.raises(CannotStart, match="may have a newer database"):
            four.start()
        four.bring_back(*absent)
    four.start()
    assert four.names() == ["one", "two"]


def test_a_server_that_lost_most_disks_for_good_starts_once_its_database_is_accepted(four):
    four.run("one")
    four.lose(*"abc")
    assert accept(four) == 0
    four.run("two")
    four.start()
    assert four.names() == ["one", "two"]


def test_an_older_data_directory_does_not_replace_the_standbys(four):
    four.run("one")
    older = four.save("data")
    four.run("two")
    four.put_back("data", older)
    assert "is older than the data" in four.start()
    assert four.names() == ["one", "two"]


def test_an_older_image_of_a_standby_disk_is_replaced(four):
    four.start()
    with four.killed():
        four.put("one")
    name = four.standbys()[0]
    older = four.save(name)
    four.run("two", "three")
    four.put_back(name, older)
    four.run("four")
    assert status(four) == 0
    four.lose("data", *(set(four.standbys()) - {name}))
    four.start()
    assert four.names() == ["four", "one", "three", "two"]


def damage_frame(log: Path, number: int) -> None:
    with log.open("rb") as file:
        assert len(frame_heads(file.fileno())) > number + 2
    flip(log, page_offset(number) + 100)


@pytest.mark.parametrize("power", [False, True], ids=["killed", "power cut"])
def test_a_flipped_bit_in_the_log_drops_no_acknowledged_commit(one, four, power):
    names = [f"{number:02}" for number in range(20)]
    for machine in (one, four):
        machine.start()
        with machine.killed():
            machine.put(*names)
        if power:
            lose_power(machine)
        damage_frame(machine.root / f"{DATABASE}-wal", 3)
    four.start()
    assert four.names() == names
    with pytest.raises(InvalidSetting, match="is older than the data"):
        one.start()
    flip(one.root / f"{DATABASE}-wal", page_offset(3) + 100)
    one.start()
    assert one.names() == names


def test_a_flipped_bit_in_the_log_of_one_standby_makes_the_other_one_take_over(four):
    four.start()
    with four.killed():
        four.put(*"abcdefgh")
    damage_frame(four.place(four.standbys()[0]).database.with_name("current.log"), 3)
    four.lose("data")
    four.start()
    assert four.names() == list("abcdefgh")


def test_damage_during_a_power_cut_is_found_by_the_checksums_of_the_standbys(four):
    four.run("one")
    four.start()
    lose_power(four)
    with closing(sqlite3.connect(four.root / DATABASE)) as db:
        page = db.execute("SELECT rootpage FROM sqlite_master WHERE name = 'obj_head'").fetchone()[0]
    flip(four.root / DATABASE, page * 4096 - 1)  # unused space: the structure is intact
    assert "differs from" in four.start()
    assert status(four) == 0


@pytest.mark.parametrize(("kind", "lost"), [("one", ()), ("four", ()), ("four", ("data",))])
def test_a_start_after_a_kill_with_a_long_log_leaves_every_copy_intact(request, kind, lost):
    """Beyond 1,000 frames SQLite makes a checkpoint by itself, unless each connection turns that off first."""
    machine = request.getfixturevalue(kind)
    machine.start()
    with machine.killed(), machine.store() as store:
        store.note_put("test/long", bytes(range(256)) * 20_000)
    machine.lose(*lost)
    assert "warning" not in machine.start()
    assert status(machine) == 0
    assert machine.names() == ["long"]


def test_a_power_cut_alone_causes_no_failover(four):
    four.start()
    with four.killed():
        four.put("one")
    lose_power(four)
    assert four.start() == ""
    assert (four.names(), len(four.standbys())) == (["one"], 2)


def test_an_older_database_serves_once_accepted_and_the_newer_one_can_be_accepted_again(one, monkeypatch):
    right = wrong_database(one, monkeypatch, "older")
    assert accept(one) == 0
    one.run("third")
    assert one.names() == ["first", "third"]
    assert is_paused(one)
    one.put_back(DATABASE, right)
    with pytest.raises(InvalidSetting, match="is older than the data"):
        one.start()
    assert accept(one) == 0
    one.start()
    assert one.names() == ["first", "second"]


def test_a_missing_or_damaged_database_is_accepted_only_with_the_flag_for_it(one, monkeypatch):
    wrong_database(one, monkeypatch, "halved")
    assert accept(one) == 1
    (one.root / DATABASE).unlink()
    assert accept(one) == 1
    assert accept(one, empty=True) == 0
    one.start()
    assert one.names() == []
    assert is_paused(one)


def test_damage_to_inline_bytes_alone_leaves_the_server_available(one):
    one.start()
    with one.store() as store:
        store._database.change(
            lambda db: db.execute("INSERT INTO content VALUES (x'01', 0, 0, 0, 0, CAST('PAY 1000' AS BLOB), NULL)")
        )
    one.stop()
    flip_text(one.root / DATABASE, b"PAY 1000")
    assert "objects with damaged contents return errors" in one.start()
    assert is_paused(one)


@pytest.mark.parametrize("kind", ["one", "four"])
def test_vacuum_of_a_stopped_server_is_not_taken_for_damage(request, kind):
    machine = request.getfixturevalue(kind)
    machine.run("one")
    with closing(sqlite3.connect(machine.root / DATABASE)) as db:
        db.execute("VACUUM")
    assert "failing over" not in machine.run("two")
    assert machine.names() == ["one", "two"]
    assert not is_paused(machine)
    assert status(machine) == 0


def start_earlier_release(machine: Machine) -> None:
    """What 0.2.0 does to the database before it refuses it."""
    with closing(sqlite3.connect(machine.root / DATABASE, isolation_level=None)) as db:
        db.execute("PRAGMA auto_vacuum=INCREMENTAL")


@pytest.mark.parametrize("kind", ["one", "four"])
def test_refused_start_of_an_earlier_release_is_not_taken_for_damage(request, kind):
    machine = request.getfixturevalue(kind)
    machine.run("one")
    before = (machine.root / DATABASE).read_bytes()
    for _ in range(2):
        start_earlier_release(machine)
    assert (machine.root / DATABASE).read_bytes() != before
    assert "metadata/zapfs.db" not in machine.run("two")
    assert (machine.names(), is_paused(machine), status(machine)) == (["one", "two"], False, 0)


def test_damage_in_the_first_page_is_found_after_a_start_of_an_earlier_release(one):
    one.run("one")
    start_earlier_release(one)
    flip(one.root / DATABASE, 80)  # reserved, so SQLite does not notice it
    with pytest.raises(InvalidSetting, match="failed the checksum test"):
        one.start()


def test_first_start_that_is_interrupted_while_it_creates_the_database_can_be_repeated(one, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("migrations.run._applied", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            one.start()
    assert not (one.root / DATABASE).exists()
    one.run("one")
    assert (one.names(), list((one.root / "data/metadata").glob("*.new*"))) == (["one"], [])


def test_generated_credentials_are_announced_by_a_first_start_that_fails(one, monkeypatch, capsys):
    one.settings = replace(one.settings, dev=False)
    monkeypatch.setattr("app.operations.database.database_run.begin_run", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        one.start()
    assert "Root credentials" in capsys.readouterr().out


SIDE_FILES = ["metadata/zapfs.db.sums", "metadata/zapfs.db.link", "position", "zapfs.json"]
STATE_FILES = ["server.json", "devices.json", "secrets/master.key", "cluster/state", "cluster/state.journal"]


@pytest.mark.parametrize("how", ["deleted", "emptied", "flipped", "older", "foreign"])
@pytest.mark.parametrize("name", [*SIDE_FILES, *STATE_FILES])
def test_no_small_file_of_the_data_directory_is_a_single_point_of_failure(four, monkeypatch, name, how):
    four.run("one")
    saved, path = four.save(f"data/{name}"), four.root / "data" / name
    four.start()
    change_control_state(four, 5)
    change_control_state(four, 6)
    four.put("two")
    four.stop()
    key = (four.root / "data/secrets/master.key").read_bytes()
    if how == "foreign":
        other = Machine(four.root.with_name("other"), monkeypatch, "abcd")
        other.run("theirs")
        saved = other.root / "data" / name
    {
        "deleted": path.unlink,
        "emptied": lambda: path.write_bytes(b""),
        "flipped": lambda: flip(path, 14),
    }.get(how, lambda: shutil.copy(saved, path))()
    four.start()
    assert four.names() == ["one", "two"]
    assert (four.directory.secrets / "master.key").read_bytes() == key
    assert state_files.read_state(four.directory.root).limits[Scope("all").key].objects == 6
    assert len(four.standbys()) == 2


def test_one_disk_refuses_an_older_control_state(one):
    one.run("one")
    older = one.save("data/cluster")
    one.start()
    change_control_state(one, 5)
    one.stop()
    one.put_back("data/cluster", older)
    with pytest.raises(InvalidSetting, match=r"control state .* is at version"):
        one.start()
    assert accept(one) == 0
    one.start()


def copy_of(machine: Machine, monkeypatch) -> Machine:
    subprocess.run(["cp", "-a", machine.root, machine.root.with_name("drill")], check=True)
    return Machine(machine.root.with_name("drill"), monkeypatch, machine.devices)


@pytest.mark.parametrize("lost", [(), ("data",)], ids=["whole", "without its data directory"])
def test_a_copy_of_a_whole_server_starts_and_writes_nothing_to_the_original(four, monkeypatch, lost):
    four.run("one")
    before, drill = contents(four.root), copy_of(four, monkeypatch)
    drill.lose(*lost)
    drill.run("drill")
    drill.run("again")
    assert drill.names() == ["again", "drill", "one"]
    assert contents(four.root) == before
    with drill.store() as copied, four.store() as original:
        assert (is_isolated(copied), is_isolated(original)) == (True, False)


@pytest.mark.parametrize("devices", ["none", "the original's"])
def test_a_copy_of_the_data_directory_alone_is_refused(four, monkeypatch, devices):
    four.run("one")
    before, drill = contents(four.root), copy_of(four, monkeypatch)
    drill.settings = replace(drill.settings, devices=() if devices == "none" else four.settings.devices)
    with pytest.raises(InvalidSetting, match="is a copy of"):
        drill.start()
    with pytest.raises(InvalidSetting, match="is a copy of"):
        server_places.with_database(drill.settings)
    assert contents(four.root) == before


def test_disks_that_were_mounted_at_each_others_paths_keep_their_standbys(four):
    four.run("one")
    for old, new in zip("abcdx", "xabcd", strict=True):
        (four.root / old).rename(four.root / new)
    four.run("two")
    assert not list(four.root.glob("**/set-aside/*/metadata"))
    four.lose("data", four.standbys()[0])
    four.start()
    assert four.names() == ["one", "two"]


def test_the_directories_of_another_server_are_refused(four, monkeypatch):
    four.run("one")
    other = Machine(four.root.with_name("other"), monkeypatch, "ab")
    other.run("theirs")
    before = contents(other.root)
    for change, message in (
        ({"data_dir": four.root / "elsewhere"}, "set data_dir to that directory"),
        ({"data_dir": other.settings.data_dir}, "belong to different servers"),
        ({"devices": (*four.settings.devices, other.settings.devices[0])}, "belong to different servers"),
    ):
        with pytest.raises(InvalidSetting, match=message):
            server_places.survey_places(replace(four.settings, **change))
    assert contents(other.root) == before


def test_status_changes_nothing_and_names_the_damaged_side(four, capsys):
    four.run("one")
    standby = four.place(four.standbys()[0])
    for database in (standby.database, four.root / DATABASE):
        flip_text(database, b"document of one")
        before = contents(four.root)
        capsys.readouterr()
        assert status(four) == 1
        damaged = [line.split()[1] for line in capsys.readouterr().out.splitlines() if "is damaged" in line]
        assert damaged == [str(standby.root if database == standby.database else database)]
        assert {**contents(four.root), four.root / "data/lock": b""} == {**before, four.root / "data/lock": b""}
        flip(database, database.read_bytes().rindex(b"ocument of one") - 1)
    assert status(four) == 0


def test_one_disk_starts_again_after_an_older_log_was_put_back_and_removed(one):
    one.start()
    names = [f"first-{number:02}".ljust(200, "x") for number in range(40)]  # pages that no later commit changes
    with one.killed():
        one.put(*names)
    log = Path(f"{one.directory.database}-wal")
    older = log.read_bytes()
    one.run("second")
    log.write_bytes(older)
    with pytest.raises(InvalidSetting, match="is older than the data"):
        one.start()
    log.unlink()
    one.start()
    assert one.names() == [*names, "second"]


def test_status_finds_a_master_key_that_the_server_gets_as_a_systemd_credential(one, tmp_path):
    one.run("one")
    config, credential = tmp_path / "server.toml", tmp_path / "credentials/iam_master_key"
    config.write_text(f'data_dir = "{one.directory.root}"')
    key = (one.directory.secrets / "master.key").rename(tmp_path / "key")
    assert main(["database", "status", "--config", str(config)]) == 1
    credential.parent.mkdir()
    key.rename(credential)
    assert main(["database", "status", "--config", str(config)]) == 0
