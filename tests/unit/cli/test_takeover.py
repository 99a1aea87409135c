"""The dry run of a takeover, and the start after MinIO has used the volume again."""

import json
import os
import re
import shutil
import subprocess
from contextlib import closing
from dataclasses import replace
from itertools import count

import pytest

from app.adapters.kms.local import Sealer
from app.adapters.minio_volume.contents import (
    VolumeContents,
    blocking_changes,
    bucket_entry,
    bucket_setting_entry,
    digest_of_meaning,
)
from app.adapters.minio_volume.drive import MinioDrive, walk
from app.adapters.minio_volume.survey import VolumeSurvey
from app.cli import minio_files
from app.cli.serve import takeover_check
from app.cli.serve.takeover import Takeover
from app.config.settings import resolve_settings
from app.core.callbacks import do_nothing
from app.core.model import Versioning
from app.core.s3.migration import MIGRATION_NOTES, TAKEOVER_CONTENTS_NOTE, moving_bucket
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.data_dir import MARKER, CannotStart, DataDir, InvalidSetting, create_directories
from app.operations.storage import stores
from roles.control.control_plane import prepare_control_state
from roles.jobs.takeover import LEFT_BEHIND, SESSIONS, begun_takeover
from tests.support.minio.volume_files import record, sealed, write_volume
from tests.support.remotes.migrated_bucket import NAME

KEY = bytes(32)
TIMES = count(10**18, 10**9)


@pytest.fixture
def settings(tmp_path):
    write_volume(tmp_path / "volume", {"key": sealed(record())})
    flags = {"data_dir": str(tmp_path / "data"), "minio_takeover_from": str(tmp_path / "volume")}
    return resolve_settings(flags, {"ZAPFS_DISK_RESERVE_BYTES": "64MiB"}, None)


def start(settings):
    takeover = Takeover(settings, settings.minio_takeover_from)
    with takeover.starting():
        directory = DataDir(settings.data_dir)
        directory.root.mkdir(exist_ok=True)
        create_directories(directory)
        (directory.root / MARKER).touch()
        root = prepare_control_state(directory, Sealer(KEY, bytes, ()), CLOCK_AND_IDS, settings, do_nothing)
        stores.migrate_metadata(settings)
        takeover.prepare(settings, [KEY], root.access_key)


def write_in_minio(settings, key, content):
    volume = settings.minio_takeover_from
    (volume / NAME / key).mkdir(exist_ok=True)
    (volume / NAME / key / "xl.meta").write_bytes(content)
    (volume / ".minio.sys/tmp").mkdir(exist_ok=True)
    os.utime(volume / ".minio.sys/tmp", ns=(0, next(TIMES)))


def test_check_names_every_refusal_and_writes_nothing(settings, monkeypatch, capsys):
    for number in range(120):
        (settings.minio_takeover_from / NAME / f"bad{number}").mkdir()
        (settings.minio_takeover_from / NAME / f"bad{number}/xl.meta").write_text("damaged")
    policy = b'{"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Unknown": 1}]}'
    monkeypatch.setattr(MinioDrive, "bucket_settings", lambda *_: {"PolicyConfigJSON": policy})
    assert takeover_check.run(replace(settings, disk_reserve_bytes=1 << 60)) == 1
    output = capsys.readouterr().out
    assert len(re.findall(f"refused: {NAME}/bad", output)) == 120
    assert "refused: not enough space" in output
    assert f"refused: {NAME}: policy" in output
    assert [path.name for path in settings.data_dir.parent.iterdir()] == ["volume"]


def test_space_is_measured_and_the_index_is_written_at_the_destination(settings, monkeypatch):
    settings.data_dir.mkdir()
    monkeypatch.setattr("app.runtime.disk_space.free_bytes", lambda path: (path == settings.data_dir) << 40)
    changed_ns = settings.minio_takeover_from.stat().st_mtime_ns
    start(settings)
    assert settings.minio_takeover_from.stat().st_mtime_ns == changed_ns
    with pytest.raises(InvalidSetting, match="for a bucket"):
        start(replace(settings, data_dir=settings.minio_takeover_from / "copy"))


def test_walk_ignores_directories_that_a_running_minio_deletes(tmp_path):
    write_volume(tmp_path, dict.fromkeys("abc", b""))
    paths = walk(str(tmp_path / NAME), do_nothing)
    next(paths)
    for name in "abc":
        shutil.rmtree(tmp_path / NAME / name)
    assert list(paths) == []


def test_only_real_changes_need_consent_and_a_code_accepts_no_later_ones(settings):
    start(settings)
    write_in_minio(settings, "key", sealed(record(MTime=2 * 10**18)))
    start(settings)
    write_in_minio(settings, "added", sealed(record()))
    with pytest.raises(InvalidSetting, match=f"'{NAME}/added' was added") as refusal:
        start(settings)
    accepting = replace(settings, minio_takeover_accept=re.search(r"_ACCEPT=(\w+)", str(refusal.value))[1])
    start(accepting)
    start(settings)
    with closing(stores.open_metadata(settings)) as store:
        finished = replace(begun_takeover(store), state="finished")
        store.note_put(MIGRATION_NOTES + finished.name, finished.document())
        survey = VolumeSurvey(MinioDrive(settings.minio_takeover_from)).run()
        with pytest.raises(CannotStart, match="pass --force"):
            minio_files._require_complete(store, survey, force=False)
    write_in_minio(settings, "key", sealed(record("other")))
    with pytest.raises(InvalidSetting, match=f"'{NAME}/key' was added, changed"):
        start(accepting)


@pytest.mark.parametrize("rollbacks", [0, 2])
def test_unfinished_copy_takes_no_new_object_under_a_policy_that_minio_has_revoked(settings, monkeypatch, rollbacks):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{NAME}/*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    documents = {"PolicyConfigJSON": policy}
    monkeypatch.setattr(MinioDrive, "bucket_settings", lambda *_: documents)
    start(settings)
    documents.clear()
    for _ in range(rollbacks):
        write_in_minio(settings, "key", sealed(record()))
        code = VolumeSurvey(MinioDrive(settings.minio_takeover_from)).run().contents.code
        start(replace(settings, minio_takeover_accept=code))
    write_in_minio(settings, "private", sealed(record()))
    code = VolumeSurvey(MinioDrive(settings.minio_takeover_from)).run().contents.code
    with pytest.raises(InvalidSetting, match=f"cannot follow .*\n  the Policy setting of bucket {NAME} was removed"):
        start(replace(settings, minio_takeover_accept=code))
    documents["PolicyConfigJSON"] = policy
    with pytest.raises(InvalidSetting, match="_ACCEPT="):
        start(settings)


def test_versioning_that_minio_has_enabled_applies_before_the_first_request(settings, monkeypatch):
    documents = {}
    monkeypatch.setattr(MinioDrive, "bucket_settings", lambda *_: documents)
    start(settings)
    documents["VersioningConfigXML"] = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    write_in_minio(settings, "added", sealed(record()))
    code = VolumeSurvey(MinioDrive(settings.minio_takeover_from)).run().contents.code
    start(replace(settings, minio_takeover_accept=code))
    with closing(stores.open_metadata(settings)) as store:
        bucket = store.bucket_get(NAME)
    moving = moving_bucket(bucket)
    assert (bucket.versioning, moving.unversioned, moving.lists_versions) == (Versioning.ENABLED, False, True)


OLD = {bucket_entry("old"): "", "iam/users/bob/identity": "1"}


@pytest.mark.parametrize(
    ("entries", "objects", "blocking"),
    [
        ({"iam/users/bob/identity": "1"}, 0, ["bucket old was removed"]),
        ({bucket_entry("old"): ""}, 0, []),
        (
            {bucket_entry("old"): "", bucket_setting_entry("old", "Policy"): "1"},
            1,
            ["iam/users/bob/identity was removed", "the Policy setting of bucket old was added"],
        ),
        (OLD | {bucket_setting_entry("old", "Versioning"): "1"}, 1, []),
        (OLD | {bucket_entry("new"): "", bucket_setting_entry("new", "Policy"): "1"}, 1, []),
        (OLD | {bucket_entry("new"): "", "iam/policies/bucket new": "1"}, 1, ["iam/policies/bucket new was added"]),
    ],
)
def test_only_changes_that_the_copy_cannot_follow_block_it(entries, objects, blocking):
    changes = VolumeContents(entries, objects, objects).changes_since(VolumeContents(OLD))
    assert list(map(str, blocking_changes(changes))) == blocking


def test_every_changed_object_is_named(settings, capsys):
    start(settings)
    for number in range(25):
        write_in_minio(settings, f"new{number}", sealed(record()))
    with pytest.raises(InvalidSetting, match="and 5 more objects") as refusal:
        start(settings)
    assert len(set(re.findall(r"/new\d+", str(refusal.value) + capsys.readouterr().err))) == 25


def test_unreadable_object_cannot_be_accepted_as_deleted_during_the_copy(settings):
    start(settings)
    write_in_minio(settings, "key", b"damaged")
    with pytest.raises(InvalidSetting, match="its metadata is damaged") as refusal:
        start(settings)
    assert "ACCEPT" not in str(refusal.value)


def test_takeover_of_release_0_4_0_survives_rewritten_settings_and_its_sessions_are_no_loss(settings, monkeypatch):
    documents = {"QuotaConfigJSON": b'{"size": 0, "quota": 0}'}
    monkeypatch.setattr(MinioDrive, "bucket_settings", lambda *_: documents)
    start(settings)
    with closing(stores.open_metadata(settings)) as store:
        store.note_put(TAKEOVER_CONTENTS_NOTE, None)
        old = replace(begun_takeover(store), state="finished", remarks={"": [f"{LEFT_BEHIND}{SESSIONS} (1)"]})
        store.note_put(MIGRATION_NOTES + old.name, old.document())
    start(settings)
    documents["QuotaConfigJSON"] = b'{"quota":0,"size":0}'
    write_in_minio(settings, "key", sealed(record()))
    start(settings)
    with closing(stores.open_metadata(settings)) as store:
        minio_files._require_complete(store, VolumeSurvey(MinioDrive(settings.minio_takeover_from)).run(), force=False)


def test_unfinished_copy_of_release_0_4_0_cannot_follow_unknown_changes(settings):
    start(settings)
    with closing(stores.open_metadata(settings)) as store:
        store.note_put(TAKEOVER_CONTENTS_NOTE, None)
    write_in_minio(settings, "added", sealed(record()))
    with pytest.raises(InvalidSetting, match=r"cannot follow .*\n .*0\.4\.0 recorded too little"):
        start(settings)


def test_space_can_be_freed_after_the_system_directory_was_moved_away(settings, monkeypatch):
    start(settings)
    shutil.rmtree(settings.minio_takeover_from / ".minio.sys")
    monkeypatch.setattr(minio_files, "_verify", lambda *_, force: None)
    assert minio_files.delete(settings, force=True) == 0
    assert list(settings.minio_takeover_from.iterdir()) == []


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        (b'{"policy": "a,b", "updatedAt": 1}', b'{"updatedAt": 2, "policy": "b,a"}', True),
        (b'{"Action": ["a", "b"]}', b'{"Action": ["b", "a"]}', True),
        (b'{"Action": ["a", "b"]}', b'{"NotAction": ["a", "b"]}', False),
        (b"<L><R><ID>1</ID><D>3</D></R></L>", b"<L><R><ID>1</ID><D>3</D></R><R><ID>2</ID><D>3</D></R></L>", True),
        (b"<L><R><D>3</D></R></L>", b"<L><R><D>4</D></R></L>", False),
        (b"<broken", b"<other", False),
    ],
)
def test_digest_ignores_order_and_bookkeeping(first, second, is_same):
    assert (digest_of_meaning(first, b"") == digest_of_meaning(second, b"")) == is_same


@pytest.mark.parametrize(("program", "is_seen"), [("minio", True), ("/usr/bin/silo", True), ("other", False)])
def test_running_server_is_recognized_by_its_program(tmp_path, program, is_seen):
    command = [program, "-c", "echo; read _", "server", str(tmp_path)]
    with subprocess.Popen(command, executable="/bin/sh", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        assert MinioDrive(tmp_path).server_pid() == (process.pid if is_seen else 0)
