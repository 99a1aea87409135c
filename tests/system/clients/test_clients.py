"""The clients people use, each by round trip, sync and multipart: aws-cli 1 and 2, rclone, s3cmd, s5cmd."""

import os
import subprocess
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.support.payloads import MIB
from tests.support.shell import SIZES, Shell, digest, tree_digests

LARGE_BYTES = 300 * MIB


def test_aws_cli_makes_copies_lists_syncs_presigns_and_removes(shell: Shell, tree: Path, tmp_path: Path) -> None:
    shell.aws("s3", "mb", "s3://awscli")
    for name in SIZES:
        shell.aws("s3", "cp", str(tree / name), f"s3://awscli/one/{name}")
    shell.aws("s3", "cp", "--recursive", "s3://awscli/one/", str(tmp_path / "back"))
    assert tree_digests(tmp_path / "back") == tree_digests(tree)
    listing = shell.aws("s3", "ls", "--recursive", "s3://awscli/one/")
    sizes = {line.split(maxsplit=3)[3]: int(line.split()[2]) for line in listing.splitlines()}
    assert sizes == {f"one/{name}": size for name, size in SIZES.items()}
    shell.aws("s3", "sync", str(tree), "s3://awscli/two")
    shell.aws("s3", "sync", "s3://awscli/two", str(tmp_path / "down"))
    assert tree_digests(tmp_path / "down") == tree_digests(tree)
    assert shell.aws("s3", "sync", str(tree), "s3://awscli/two") == ""
    url = shell.aws("s3", "presign", "s3://awscli/one/five").strip()
    got = subprocess.run(["curl", "-sSf", "--max-time", "20", url], capture_output=True, check=True)
    assert got.stdout == (tree / "five").read_bytes()
    shell.aws("s3", "rm", "--recursive", "s3://awscli")
    shell.aws("s3", "rb", "s3://awscli")


def test_aws_cli_round_trips_300_mib(shell: Shell, tmp_path: Path) -> None:
    big = tmp_path / "big"
    with big.open("wb") as file:
        for seed in range(LARGE_BYTES // (4 * MIB)):
            file.write(os.urandom(4 * MIB - 8) + seed.to_bytes(8, "big"))
    shell.aws("s3", "mb", "s3://large")
    shell.aws("s3", "cp", "--no-progress", str(big), "s3://large/big")
    shell.aws("s3", "cp", "--no-progress", "s3://large/big", str(tmp_path / "back"))
    assert digest(tmp_path / "back") == digest(big)
    shell.aws("s3", "rb", "--force", "s3://large")


def test_aws_cli_v2_syncs_copies_and_moves_between_buckets(shell: Shell, tree: Path, tmp_path: Path) -> None:
    client = shell.server.client()
    client.create_bucket(Bucket="cli2")
    client.create_bucket(Bucket="cli2-copy")
    shell.aws_v2("s3", "sync", str(tree), "s3://cli2/first")
    shell.aws_v2("s3", "sync", "s3://cli2/first", "s3://cli2-copy/synced")
    shell.aws_v2("s3", "cp", "--recursive", "--copy-props", "none", "s3://cli2-copy/synced", "s3://cli2/copied")
    shell.aws_v2("s3", "mv", "--recursive", "s3://cli2/copied", "s3://cli2/moved")
    assert client.list_objects_v2(Bucket="cli2", Prefix="copied")["KeyCount"] == 0
    shell.aws_v2("s3", "sync", "s3://cli2/moved", str(tmp_path / "down"))
    assert tree_digests(tmp_path / "down") == tree_digests(tree)


def test_aws_cli_v2_copies_all_properties_of_small_and_large_objects(shell: Shell) -> None:
    client = shell.server.client()
    client.create_bucket(Bucket="cli2-props")
    client.put_bucket_versioning(Bucket="cli2-props", VersioningConfiguration={"Status": "Enabled"})
    bodies = {"small": b"small", "large": os.urandom(9 * MIB)}  # the CLI copies in parts from 8 MiB
    for name, body in bodies.items():
        client.put_object(Bucket="cli2-props", Key=f"a/{name}", Body=body, Metadata={"m": "1"}, Tagging="t=2")
    shell.aws_v2("s3", "cp", "--recursive", "--copy-props", "all", "s3://cli2-props/a", "s3://cli2-props/b")
    for name, body in bodies.items():
        copy = client.get_object(Bucket="cli2-props", Key=f"b/{name}")
        assert (copy["Body"].read(), copy["Metadata"]) == (body, {"m": "1"})
        assert client.get_object_tagging(Bucket="cli2-props", Key=f"b/{name}")["TagSet"] == [{"Key": "t", "Value": "2"}]
        listed = client.list_object_annotations(Bucket="cli2-props", Key=f"b/{name}")
        assert (listed["AnnotationCount"], listed["ObjectVersionId"]) == (0, copy["VersionId"])
    with pytest.raises(ClientError, match="NoSuchKey"):
        client.list_object_annotations(Bucket="cli2-props", Key="absent")
    with pytest.raises(ClientError, match="InvalidArgument"):
        client.copy_object(Bucket="cli2-props", Key="c", CopySource="cli2-props/a/small", AnnotationDirective="KEEP")


def test_rclone_round_trips_syncs_checks_and_uploads_in_parts(shell: Shell, tree: Path, tmp_path: Path) -> None:
    shell.rclone("mkdir", "z:rclone")
    shell.rclone("sync", "--s3-upload-cutoff", "5Mi", "--s3-chunk-size", "5Mi", str(tree), "z:rclone/t")
    shell.rclone("check", "--download", str(tree), "z:rclone/t")
    shell.rclone("copy", "z:rclone/t", str(tmp_path / "down"))
    assert tree_digests(tmp_path / "down") == tree_digests(tree)
    (tree / "five").unlink()
    shell.rclone("sync", str(tree), "z:rclone/t")
    assert sorted(shell.rclone("lsf", "-R", "--files-only", "z:rclone/t").splitlines()) == sorted(set(SIZES) - {"five"})
    shell.rclone("copyto", "z:rclone/t/dir/eight.bin", "z:rclone/copied")
    assert shell.rclone("md5sum", "z:rclone/copied").split()[0] == digest(tree / "dir/eight.bin")
    shell.rclone("purge", "z:rclone")


def test_s3cmd_round_trips_syncs_and_uploads_in_parts(shell: Shell, tree: Path, tmp_path: Path) -> None:
    shell.s3cmd("mb", "s3://s3cmd")
    shell.s3cmd("put", "--multipart-chunk-size-mb=5", str(tree / "dir/eight.bin"), "s3://s3cmd/eight")
    shell.s3cmd("get", "s3://s3cmd/eight", str(tmp_path / "eight"))
    assert digest(tmp_path / "eight") == digest(tree / "dir/eight.bin")
    shell.s3cmd("sync", f"{tree}/", "s3://s3cmd/t/")
    (tmp_path / "down").mkdir()
    shell.s3cmd("sync", "s3://s3cmd/t/", f"{tmp_path}/down/")
    assert tree_digests(tmp_path / "down") == tree_digests(tree)
    shell.s3cmd("del", "s3://s3cmd/t/five")
    assert len(shell.s3cmd("ls", "--recursive", "s3://s3cmd/t/").splitlines()) == len(SIZES) - 1
    shell.s3cmd("rb", "--recursive", "--force", "s3://s3cmd")


def test_s5cmd_round_trips_syncs_and_uploads_in_parts(shell: Shell, tree: Path, tmp_path: Path) -> None:
    shell.s5cmd("mb", "s3://s5cmd")
    shell.s5cmd("cp", "-p", "5", str(tree / "dir/eight.bin"), "s3://s5cmd/eight")
    shell.s5cmd("cp", "s3://s5cmd/eight", str(tmp_path / "eight"))
    assert digest(tmp_path / "eight") == digest(tree / "dir/eight.bin")
    shell.s5cmd("sync", f"{tree}/", "s3://s5cmd/t/")
    shell.s5cmd("sync", "s3://s5cmd/t/*", f"{tmp_path}/down/")
    assert tree_digests(tmp_path / "down") == tree_digests(tree)
    shell.s5cmd("rm", "s3://s5cmd/*")
    shell.s5cmd("rb", "s3://s5cmd")
