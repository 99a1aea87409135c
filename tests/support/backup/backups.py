"""What the tests of server backups and checkpoints share: commands, and objects of every kind."""

import json
import random
import subprocess
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.server import Server

BUCKET = "photos"
MIB = 1 << 20
SMALL_RESERVE = ("--disk-reserve-bytes", "1MiB")
Objects = dict[tuple[str, str], bytes]
"""Bytes by key and version id."""


def zapfs(server: Server, *words: object, code: int = 0) -> "subprocess.CompletedProcess[str]":
    """Run a command with the server's data directory and address in its environment, and check its exit code."""
    done = server.launch_raw([str(word) for word in words], timeout_s=100)
    assert done.returncode == code, f"{words}\n{done.stdout}\n{done.stderr}"
    assert "Traceback" not in done.stderr, done.stderr
    return done


def zapfs_json(server: Server, *words: object, code: int = 0) -> Any:
    return json.loads(zapfs(server, *words, "--json", code=code).stdout)


def server_at(root: Path, name: str, disks: int = 0, *arguments: str, **options: Any) -> Server:
    """A server that is not started. Its devices are in its environment, so that commands find them too."""
    devices = {"ZAPFS_DEVICES": ",".join(str(root / f"{name}-disk{n}") for n in range(disks))} if disks else {}
    environment = {"ZAPFS_METRICS_TOKEN": "token-for-the-metrics", **devices, **options.pop("environment", {})}
    return Server(
        root / name, workers=1, dev=True, arguments=[*SMALL_RESERVE, *arguments], environment=environment, **options
    )


def metric(server: Server, name: str) -> float:
    headers = {"Authorization": "Bearer token-for-the-metrics"}
    with urllib.request.urlopen(urllib.request.Request(f"{server.console}/metrics", headers=headers)) as response:
        lines = response.read().decode().splitlines()
    return float(next(line for line in lines if line.startswith(f"{name} ")).split()[1])


def put(client: Any, objects: Objects, key: str, data: bytes, **options: Any) -> None:
    objects[key, client.put_object(Bucket=BUCKET, Key=key, Body=data, **options).get("VersionId", "null")] = data


def store_every_kind(client: Any) -> tuple[Objects, Callable[[Any], None]]:
    """Fill a versioned bucket. The function completes an open multipart upload on any copy and checks its bytes."""
    chance, objects = random.Random(1), Objects()
    client.create_bucket(Bucket=BUCKET)
    client.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    shared = chance.randbytes(100_000)
    for key, data in [("empty", b""), ("inline", b"old"), ("inline", b"new"), ("one", shared), ("twin", shared)]:
        put(client, objects, key, data)
    put(client, objects, "two chunks", chance.randbytes(9 * MIB))
    put(client, objects, "encrypted", chance.randbytes(200_000), ServerSideEncryption="AES256")
    put(client, objects, "kms", chance.randbytes(300), ServerSideEncryption="aws:kms")
    put(client, objects, "infrequent", shared, StorageClass="ONEZONE_IA")

    def begin(key: str) -> Callable[[Any], tuple[str, bytes]]:
        data, upload = chance.randbytes(70_000), client.create_multipart_upload(Bucket=BUCKET, Key=key)
        named = {"Bucket": BUCKET, "Key": key, "UploadId": upload["UploadId"]}
        parts = {"Parts": [{"PartNumber": 1, "ETag": client.upload_part(**named, PartNumber=1, Body=data)["ETag"]}]}
        return lambda at: (at.complete_multipart_upload(**named, MultipartUpload=parts)["VersionId"], data)

    version, data = begin("multipart")(client)
    objects["multipart", version] = data
    complete = begin("open upload")

    def complete_upload(at: Any) -> None:
        version, data = complete(at)
        assert at.get_object(Bucket=BUCKET, Key="open upload", VersionId=version)["Body"].read() == data

    return objects, complete_upload


def read_everything(server: Server) -> Objects:
    client = server.client()
    pages = client.get_paginator("list_object_versions").paginate(Bucket=BUCKET)
    listed = [(each["Key"], each["VersionId"]) for page in pages for each in page.get("Versions", ())]
    return {
        (key, version): client.get_object(Bucket=BUCKET, Key=key, VersionId=version)["Body"].read()
        for key, version in listed
    }


def flip_bit(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1]))
