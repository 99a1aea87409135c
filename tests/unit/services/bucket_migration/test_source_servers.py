"""MinIO is treated alike with and without a proxy that replaces its Server header."""

from dataclasses import replace

import pytest

from app.core.errors import CommandRefused
from app.core.policy.minio import OWNER_ID
from app.core.s3.versions import version_text
from app.ports.remotes import RemoteRefusal
from app.services.bucket_migration.source_servers import MINIO, RecognizedRemotes, is_from
from tests.support.remotes.migrated_bucket import NAME, Move
from tests.support.remotes.migration_source import GONE, OtherStore, fail

PAST = 1_799_000_000_000
DENIED = RemoteRefusal("AccessDenied", 403, "")


def behind_nginx(owner=OWNER_ID, *, versioned=True):
    there = OtherStore(versioned)
    there.server, there.owner = "nginx/1.26.3", owner
    return there


@pytest.mark.parametrize("is_minio", [True, False])
def test_version_ids_and_notes_depend_on_the_server_and_not_on_the_proxy(zapfs, is_minio):
    there = behind_nginx(OWNER_ID if is_minio else "another")
    version = there.put("k", b"data", PAST).version
    move = Move(zapfs, there, started=True)
    move.turns()
    assert (version_text(move.stack("k")[0]) == version) == is_minio
    assert any("MinIO does not list objects" in note for note in move.verify().notes) == is_minio


def test_restore_of_minio_is_detected_behind_a_proxy(zapfs):
    there = behind_nginx(versioned=False)
    there.put("k", b"newer", PAST + 5000)
    move = Move(zapfs, there, started=True)
    move.turns()
    there.put("k", b"older", PAST)
    assert (move.turns().open, move.get("k")) == (1, b"newer")


def is_recognized(remotes):
    return is_from(remotes.get("old").call("get_bucket_versioning", Bucket=NAME), MINIO)


@pytest.mark.parametrize("is_minio", [True, False])
@pytest.mark.parametrize("error", [None, DENIED, RemoteRefusal("404", 404, ""), GONE])
def test_each_remote_is_asked_once_until_its_settings_change(error, is_minio):
    """A key may be limited to a bucket, and a proxy may forward only the paths of buckets."""
    there = behind_nginx(OWNER_ID if is_minio else "another")
    there.put("k", b"data", PAST)
    there.faults |= {"list_buckets": fail(error)} if error else {}
    remotes = RecognizedRemotes(there)
    assert [is_recognized(remotes) for _ in range(3)] == [is_minio] * 3
    assert there.asked.count("list_buckets") == 1
    there.remote, there.owner = replace(there.remote, url="http://new"), "another"
    assert not is_recognized(remotes)


def test_minio_is_recognized_once_the_key_may_list():
    there = behind_nginx()
    there.denied = {"list_buckets", "list_objects_v2"}
    remotes = RecognizedRemotes(there)
    assert not is_recognized(remotes)
    there.denied = set()
    assert is_recognized(remotes)


def test_nothing_starts_while_the_server_is_unknown(zapfs):
    there = behind_nginx()
    there.faults["get_bucket_versioning"] = lambda: there.faults.update(list_buckets=fail(GONE))
    with pytest.raises(CommandRefused, match="does not answer"):
        Move(zapfs, there, started=True)
