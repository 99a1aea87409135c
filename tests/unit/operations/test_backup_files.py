"""Listing a backup and writing its objects to files, without a server."""

import errno
import json
import os
from base64 import b64encode
from contextlib import closing

import pytest

from app.backup.procedures import direct_reading
from app.backup.stores.files import DirectoryFiles
from app.cli.command import main
from app.core import limits
from app.core.errors import S3Error
from app.core.limits import MIB
from app.core.s3.versions import version_text
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.backup.backups import flip_bit
from tests.support.job_server import SSE_C, SSE_KMS, SSE_S3
from tests.support.storage.wrong_digests import wrong_digests

LARGE = os.urandom(5 * MIB + 7)


@pytest.fixture
def server(tmp_path):
    with closing(BackedUpServer(tmp_path)) as made:
        yield made


@pytest.fixture
def command(server, tmp_path, capsys):
    """Runs `zapfs backup VERB` with only the master key, and returns its output."""
    key_file = tmp_path / "master.key"
    key_file.write_bytes(b64encode(bytes(32)))
    key_file.chmod(0o600)

    def run(verb, *words, code=0):
        access = server.destination, "--master-key-file", key_file, "--data-dir", tmp_path / "absent"
        status = main(["backup", verb, *map(str, (*access, *words))])
        output = capsys.readouterr()
        assert status == code, output
        return output.out + output.err

    return run


@pytest.fixture
def out(tmp_path):
    return tmp_path / "restored" / "files"


@pytest.fixture
def extract(command, out):
    return lambda *words, code=0: command("restore", "--bucket", "bucket", "--to-directory", out, *words, code=code)


def files_in(root):
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


@pytest.mark.parametrize("headers", [{}, SSE_S3, SSE_KMS], ids=["plain", "s3", "kms"])
def test_objects_become_files_and_a_repetition_skips_them(server, extract, out, headers):
    for key, data in {"inline": b"small", "a/b/chunks": LARGE * 2, "a/parts": [LARGE, b"end"]}.items():
        server.put(key, data, headers)
    server.put("empty", [b""], headers)
    server.put("folder/", [b""], headers)
    server.back_up()
    assert "5 objects" in extract()
    assert files_in(out) == {"inline": b"small", "a/b/chunks": LARGE * 2, "a/parts": LARGE + b"end", "empty": b""}
    assert (out / "folder").is_dir()
    assert (out / "inline").stat().st_mtime_ns == server.version("inline").modified_ms * 1_000_000
    assert "4 already there" in extract()
    (out / "inline").write_bytes(b"SMALL")
    assert "bucket/inline: a different file" in extract(code=1)
    assert (out / "inline").read_bytes() == b"SMALL"


@pytest.mark.parametrize("has_hard_links", [True, False])
def test_no_key_leaves_the_directory_or_replaces_a_file(server, command, extract, out, monkeypatch, has_hard_links):
    def refuse(*_, **__):
        raise OSError(errno.EPERM, "not supported")

    outside = out.parent / "outside"
    outside.mkdir(parents=True)
    out.mkdir()
    (out / "link").symlink_to(outside)
    (out / "dangling").symlink_to(outside / "new")
    os.mkfifo(out / "pipe")
    refused = ["../up", f"{outside}/absolute", "a//b", "./c", "x" * 256, "link/file", "dangling", "pipe", "file/below"]
    server.fill("file", "slash/", *refused)
    server.put("../folder/", [b""])
    server.back_up()
    if not has_hard_links:
        monkeypatch.setattr(os, "link", refuse)
    output = extract(code=1)
    assert [key for key in (*refused, "slash/", "../folder/") if f"not written: bucket/{key}: " not in output] == []
    assert files_in(out.parent) == {"files/file": b"file"}
    assert sorted(path.name for path in out.parent.iterdir()) == ["files", "outside"]
    command("restore", "--bucket", "bucket", "--key", "../up", "--to-file", out / "renamed")
    assert (out / "renamed").read_bytes() == b"../up"


def test_versions_get_their_ids_and_colliding_names_are_reported(server, command, extract, out):
    server.enable_versioning()
    server.put("deleted", b"gone")
    server.delete("deleted")
    server.put("key", b"old")
    old = version_text(server.version("key"))
    server.put("key", b"new")
    server.put(f"key@{old}", b"collides")
    server.back_up()
    assert f"bucket/key@{old} (" in extract("--versions", code=1)
    gone = version_text(server.versions()[1])
    assert files_in(out) == {"key": b"new", f"key@{old}": b"old", f"deleted@{gone}": b"gone"}
    command("restore", "--bucket", "bucket", "--key", "key", f"--version-id={old}", "--to-file", out / "one")
    assert (out / "one").read_bytes() == b"old"
    listed = json.loads(command("list", "--bucket", "bucket", "--versions", "--prefix", "del", "--json"))
    assert [row["delete_marker"] for row in listed["objects"]] == [True, False]
    assert json.loads(command("list", "--buckets", "--json"))["buckets"][0]["name"] == "bucket"


def test_unreadable_objects_are_reported_and_the_others_written(server, extract, out):
    server.put("customer", b"secret", SSE_C)
    server.put("damaged", LARGE * 2)
    server.put("tiered", b"cold" * 10_000, {"x-amz-storage-class": "COLD"})
    server.tiers.work()
    server.put("whole", b"data" * 10_000)
    server.back_up()
    pack = max(server.destination.rglob("*.pack"), key=lambda path: path.stat().st_size)
    flip_bit(pack, 9 * MIB)
    output = extract(code=1)
    for text in ("customer: it is encrypted", "damaged: its data is missing", "tiered: its data is only in the tier"):
        assert text in output
    assert files_in(out) == {"whole": b"data" * 10_000}


@pytest.mark.parametrize("headers", [{}, SSE_S3], ids=["plain", "encrypted"])
def test_intact_chunks_with_a_wrong_checksum_are_written_with_a_warning(server, command, out, headers):
    with wrong_digests("MD5", "CRC64NVME"):
        server.put("wrong", LARGE * 2, headers)
    server.back_up()
    output = command("restore", "--bucket", "bucket", "--key", "wrong", "--to-file", out / "file")
    assert "warning: bucket/wrong: its chunks are intact, but its stored checksum does not match" in output
    assert files_in(out) == {"file": LARGE * 2}


def test_file_of_an_object_with_a_wrong_checksum_is_recognized_by_its_chunks(server, extract, out):
    with wrong_digests("CRC64NVME"):
        server.put("wrong", [LARGE * 2, LARGE * 2])
    server.back_up()
    extract()
    assert "1 already there" in extract()
    flip_bit(out / "wrong", 3 * len(LARGE))
    assert "a different file" in extract(code=1)


def test_wrong_checksum_excuses_neither_a_damaged_chunk_nor_a_small_object(server, extract, out):
    with wrong_digests("CRC64NVME"):
        server.put("damaged", LARGE * 2)
        server.put("small", b"data" * 10_000)
    server.back_up()
    flip_bit(max(server.destination.rglob("*.pack"), key=lambda path: path.stat().st_size), 9 * MIB)
    output = extract(code=1)
    assert "damaged: its data is missing or damaged" in output
    assert "small: it is damaged: the data does not match its checksum" in output
    assert files_in(out) == {}


def test_one_key_reads_little_and_a_bucket_downloads_the_database(server, extract, out, monkeypatch):
    monkeypatch.setattr(limits, "LIST_KEYS_MAX", 7)
    stored = {f"{number:03}": os.urandom(15_000) for number in range(300)} | {"large": LARGE}
    for key, data in stored.items():
        server.put(key, data)
    server.back_up()
    lengths, read = [], DirectoryFiles.read

    def counted(*arguments):
        lengths.append(len(data := read(*arguments)))
        return data

    monkeypatch.setattr(DirectoryFiles, "read", counted)
    extract("--key", "200")
    assert (files_in(out), sum(lengths) < MIB) == ({"200": stored["200"]}, True)
    lengths.clear()
    monkeypatch.setattr(direct_reading, "_SINGLE_READS_MIN", 20)
    extract()
    assert (files_in(out), len(lengths) < 60) == (stored, True)


def test_a_restore_that_finds_nothing_names_the_backup_that_has_it(server, command, extract, out):
    server.fill("key")
    server.back_up()
    good = server.back_up()
    server.delete("key")
    server.back_up()
    for words, options in [((), {}), (("--key", "key"), {"keys": ("key",)}), (("--prefix", "k"), {"prefixes": ("k",)})]:
        assert f"use --name {good}" in extract(*words, code=1)
        with pytest.raises(S3Error) as refused:
            server.restore(**options)
        assert f"use --name {good}" in refused.value.message
    assert "No other backup" in extract("--key", "other", code=1)
    assert f"with objects is {good}" in command("restore", code=1)
    assert not out.exists()
    server.store.bucket_delete(server.bucket().bucket_id)
    server.back_up()
    assert f"use --name {good}" in extract(code=1)
    with pytest.raises(S3Error) as refused:
        server.restore()
    assert (refused.value.code, good in refused.value.message) == ("NoSuchBucket", True)
    extract("--name", good)
    assert files_in(out) == {"key": b"key"}


def test_a_caller_does_not_learn_which_backup_has_a_bucket_that_it_cannot_list(server):
    server.fill("key")
    good = server.back_up()
    server.delete("key")
    server.store.bucket_delete(server.bucket().bucket_id)
    server.back_up()
    for actions, is_named in [(["admin:*"], False), (["admin:*", "s3:ListBucket"], True)]:
        with pytest.raises(S3Error) as refused:
            server.restore(server.user("ann", {"Action": actions}))
        assert (refused.value.code, good in refused.value.message) == ("NoSuchBucket", is_named)


def test_a_full_disk_ends_the_restore_without_a_partial_file(server, extract, out, monkeypatch):
    def fail(*_, **__):
        raise OSError(errno.ENOSPC, "full")

    server.fill("a", "b")
    server.back_up()
    monkeypatch.setattr(os, "utime", fail)
    assert "is full" in extract(code=1)
    assert files_in(out) == {}


@pytest.mark.parametrize(
    "words", [("--dry-run",), ("--to-bucket", "b"), ("--version-id", "null"), ("--key", "k", "--version-id", "?")]
)
def test_options_that_would_be_ignored_are_refused(extract, words):
    assert "invalid arguments" in extract(*words, code=2)
