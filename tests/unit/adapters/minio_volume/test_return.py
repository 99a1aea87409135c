"""An unfinished takeover continues on a volume that MinIO has changed during a rollback."""

import operator
import shutil
from dataclasses import replace
from hashlib import md5
from unittest.mock import Mock
from uuid import UUID

import pytest

from app.adapters.minio_volume.drive import _BLOCK_KEY, MinioDrive
from app.adapters.minio_volume.highway_hash import highway_hash
from app.adapters.minio_volume.source import VolumeSource
from app.core.errors import Unavailable
from app.core.model import NULL_VERSION_REF
from app.core.s3.migration import VOLUME_REMOTE, removal_notes
from app.core.s3.versions import parse_version_id
from app.services.bucket_migration.copier import VersionCopier
from tests.support.minio.volume_files import BLOCKS, DATA, indexed, record, sealed, take_over
from tests.support.remotes.migrated_bucket import NAME

NEW = b"written in MinIO"
REPLACEMENT = sealed(
    record(md5(NEW).hexdigest(), PartSizes=[len(NEW)], Size=len(NEW), MTime=11 * 10**17),
    blocks=highway_hash(_BLOCK_KEY, NEW) + NEW,
)
NULL_MARKER = sealed({"Type": 2, "DelObj": {"ID": bytes(16), "MTime": 11 * 10**17}})
UNTOUCHED = dict.fromkeys((f"other{number}" for number in range(6)), sealed(record()))


def amend(move, key, change, place=None):
    bucket_id = move.store.bucket_get(NAME).bucket_id
    move.store.version_amend(bucket_id, key.encode(), place, lambda version: replace(version.attributes, **change))


def return_to(move, root, objects):
    shutil.rmtree(root)
    move.there[VOLUME_REMOTE] = VolumeSource(indexed(root, objects), root / "index", operator.call)


@pytest.mark.parametrize("change", [{"tags": {"a": "b"}}, {"acl": "public-read"}, {}], ids=["tags", "ACL", "same"])
def test_changed_copy_is_neither_replaced_nor_deleted(zapfs, tmp_path, change):
    root = tmp_path / "volume"
    keys = ["deleted", "replaced", "kept-deleted", "kept-replaced"]
    move = take_over(zapfs, root, UNTOUCHED | dict.fromkeys(keys, sealed(record())))
    move.turns()
    for key in keys[2:]:
        amend(move, key, change)
    before = [move.stack(key) for key in keys[2:]]
    return_to(move, root, UNTOUCHED | dict.fromkeys(keys[1::2], REPLACEMENT))
    assert move.finish() == "finished"
    assert [move.stack(key) for key in keys[2:]] == before
    assert (move.stack("deleted"), move.get("replaced"), move.get("kept-replaced")) == ([], NEW, DATA)


def test_copy_that_is_tagged_while_its_replacement_is_read_is_kept(zapfs, tmp_path, monkeypatch):
    root = tmp_path / "volume"
    move = take_over(zapfs, root, {"key": sealed(record())})
    move.turns()
    return_to(move, root, {"key": REPLACEMENT})
    commit = zapfs.objects.commit

    def tag_and_commit(*arguments):
        amend(move, "key", {"tags": {"a": "b"}})
        return commit(*arguments)

    monkeypatch.setattr(zapfs.objects, "commit", tag_and_commit)
    assert move.finish() == "finished"
    assert (move.get("key"), move.stack("key")[0].attributes.tags) == (DATA, {"a": "b"})


def enable_versioning(monkeypatch):
    versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    monkeypatch.setattr(MinioDrive, "bucket_settings", lambda *_: {"VersioningConfigXML": versioning})


@pytest.mark.parametrize("change", [{"tags": {"a": "b"}}, {"acl": "public-read"}, {}], ids=["tags", "ACL", "same"])
@pytest.mark.parametrize("replacement", [REPLACEMENT, NULL_MARKER], ids=["object", "marker"])
@pytest.mark.parametrize("is_current", [True, False], ids=["current", "noncurrent"])
def test_copy_that_is_changed_while_its_replacement_is_read_is_kept(
    zapfs, tmp_path, monkeypatch, is_current, replacement, change
):
    enable_versioning(monkeypatch)
    root = tmp_path / "volume"
    move = take_over(zapfs, root, {"key": sealed(record())})
    move.turns()
    if not is_current:
        move.put("key", b"written in ZapFS")
    return_to(move, root, {"key": replacement})
    copy = VersionCopier._copy
    amended = []

    def amend_and_copy(*arguments):
        amend(move, "key", change, NULL_VERSION_REF)
        amended.append(move.stack("key"))
        return copy(*arguments)

    monkeypatch.setattr(VersionCopier, "_copy", amend_and_copy)
    assert move.finish() == "finished"
    assert [move.stack("key")] == amended


def test_kept_version_does_not_become_current_when_minio_has_deleted_the_key(zapfs, tmp_path, monkeypatch):
    enable_versioning(monkeypatch)
    ids = [UUID(int=number, version=4) for number in range(3)]
    versions = sealed(*(record(ID=name.bytes) for name in ids), inline=dict.fromkeys(map(str, ids), BLOCKS))
    root = tmp_path / "volume"
    move = take_over(zapfs, root, UNTOUCHED | {"key": versions})
    move.turns()
    amend(move, "key", {"tags": {"a": "b"}}, parse_version_id(str(ids[1])))
    before = move.stack("key")
    return_to(move, root, UNTOUCHED)
    assert (move.finish(), move.stack("key")) == ("finished", before[:2])


def test_bucket_whose_closing_was_interrupted_is_not_reported_as_deleted(zapfs, tmp_path, monkeypatch):
    move = take_over(zapfs, tmp_path / "volume", {"key": sealed(record())})
    move.turns()
    amend(move, "key", {"tags": {"a": "b"}})
    with monkeypatch.context() as patch:
        patch.setattr(move.job, "_forget", Mock(side_effect=Unavailable("interrupted")))
        assert move.finish() == "finishing"
    progress = move.turns(3600)
    assert (progress.closed, progress.problem, move.admin.find("m").migration.state) == (True, "", "finished")
    assert zapfs.store.notes_scan(removal_notes(move.bucket.bucket_id), "", 10) == []
