"""Compares the takeover of a MinIO volume with `mc mirror`: python -m tests.bench.takeover --objects 100000

Real MinIO writes two volumes, one a tenth as large, which later runs reuse. Each takeover is killed once in the middle,
and its time includes both starts and the verification. `mc mirror` copies only current versions, into a second MinIO.
"""

import argparse
import json
import os
import shutil
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from hashlib import sha256
from http.client import HTTPConnection
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

from app.cli.admin.client import AdminClient, AdminCredentials
from app.core.auth import sigv4
from tests.support.minio import minio_volume
from tests.support.minio.minio_server import ALIAS, ROOT_KEYS, MinioServer
from tests.support.minio.minio_volume import MIB, NO_KMS, USERS
from tests.support.server import Server

_BULK = ("flat", "nested")
_SMALL = ("plain", "versioned", "locked")
_CONNECTIONS = 8
_HEADERS = ("etag", "last-modified", "content-type", "x-amz-meta-number", "x-amz-tagging-count")
_KEYS = sigv4.Credentials(ROOT_KEYS.access_key, ROOT_KEYS.secret_key, "us-east-1")
_Request = tuple[str, str, Mapping[str, str], bytes]


def _send_all(endpoint: str, items: Sequence[Any], request_of: Callable[[Any], _Request]) -> list[str]:
    """A line for each response. boto3 would take longer than the servers."""
    host = endpoint.removeprefix("http://")

    def send(first: int) -> list[str]:
        lines = []
        with closing(HTTPConnection(host)) as connection:
            for method, target, headers, body in map(request_of, items[first::_CONNECTIONS]):
                signed = sigv4.sign(_KEYS, method, target, {"host": host, **headers}, time.time(), "UNSIGNED-PAYLOAD")
                connection.request(method, target, body, signed)
                response = connection.getresponse()
                data = response.read()
                assert response.status < 300, (target, data)
                lines.append(f"{target} {sha256(data).hexdigest()} {[response.getheader(one) for one in _HEADERS]}")
        return lines

    with ThreadPoolExecutor(_CONNECTIONS) as pool:
        return [line for lines in pool.map(send, range(_CONNECTIONS)) for line in lines]


def _target(number: int) -> str:
    return quote(f"/nested/{number % 97}/ü +{number}" if number % 2 else f"/flat/object-{number}")


def _put(number: int, version: int = 0) -> _Request:
    random = Random(2 * number + version)
    size = random.randrange(200_000, 600_000) if number % 101 == 0 else random.randrange(16_000)
    headers = {"x-amz-meta-number": str(number)} | ({} if number % 7 else {"x-amz-tagging": "a=b"})
    return "PUT", _target(number), headers, random.randbytes(size)


def _contents(server: Server | MinioServer, listed: Mapping[str, Any]) -> list[str]:
    """A line for each user, and for each version, which is requested by its ID in MinIO's listings."""
    lines = [f"{name} {minio_volume.permissions(server.client(keys))}" for name, keys in USERS.items()]
    for bucket in _SMALL:
        described = minio_volume.described_versions(server.client(), bucket, listed[bucket])
        lines += [json.dumps(each, default=str, sort_keys=True) for each in described]
    targets = [f"/{name}/{quote(row[0])}?versionId={row[4]}" for name in _BULK for row in listed[name] if row[1]]
    return lines + _send_all(server.endpoint, targets, lambda target: ("GET", target, {}, b""))


def _listings(server: Server | MinioServer) -> dict[str, Any]:
    return {bucket: minio_volume.listed_versions(server.client(), bucket) for bucket in (*_SMALL, *_BULK)}


def _prepare(directory: Path, objects: int) -> None:
    if (directory / "expected.json").exists():
        return
    shutil.rmtree(directory / "drive", ignore_errors=True)
    with MinioServer(directory, **NO_KMS) as minio:
        minio_volume.fill(minio)
        minio.mc("mb", f"{ALIAS}/flat")
        minio.mc("mb", "--with-versioning", f"{ALIAS}/nested")
        _send_all(minio.endpoint, range(objects), _put)
        _send_all(minio.endpoint, range(1, objects, 20), lambda number: _put(number, 1))
        _send_all(minio.endpoint, range(1, objects, 50), lambda number: ("DELETE", _target(number), {}, b""))
        for number in range(objects // 5_000):
            parts = {1: os.urandom(5 * MIB), 2: os.urandom(MIB)}
            minio_volume.upload_parts(minio.client(), "nested", f"parts/{number}", parts)
        listed = _listings(minio)
        (directory / "expected.json").write_text(json.dumps([listed, _contents(minio, listed)]))


def _usage(pids: Sequence[int]) -> tuple[float, float]:
    """CPU seconds, and MiB of anonymous memory."""
    ticks = kib = 0
    for pid in pids:
        ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]))
        kib += int(Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0])
    return ticks / os.sysconf("SC_CLK_TCK"), kib / 1024


def _run_until(server: Server, copied: float) -> tuple[float, float, str]:
    """Start, and wait for this many copies or the end. Returns CPU seconds, peak MiB and the state."""
    server.start(seconds=3600)
    admin = AdminClient(server.console, AdminCredentials(ROOT_KEYS.access_key, ROOT_KEYS.secret_key), "us-east-1")
    pids, peak = server.pids(), 0.0
    while True:
        status, (cpu, memory) = admin.request("GET", "/v1/migrations/minio"), _usage(pids)
        peak = max(peak, memory)
        assert not any(bucket["failed"] for bucket in status["buckets"]), status
        if status["state"] == "finished" or sum(bucket["copied"] for bucket in status["buckets"]) >= copied:
            return cpu, peak, status["state"]
        time.sleep(0.2)


def _take_over(directory: Path, objects: int) -> float:
    shutil.rmtree(directory / "drive" / ".zapfs", ignore_errors=True)
    arguments = ("--minio-takeover=true", "--minio-compatibility=true")
    begun = time.monotonic()
    with closing(Server(directory / "drive", credentials=ROOT_KEYS, arguments=arguments)) as server:
        first = _run_until(server, objects / 2)
        server.kill()
        second = _run_until(server, float("inf"))
        seconds = time.monotonic() - begun
        print(f"takeover of {objects} objects: {seconds:.1f} s, {first[0] + second[0]:.1f} s of CPU, ", end="")
        print(f"peak {max(first[1], second[1]):.0f} MiB, killed while {first[2]}", flush=True)
        listed, expected = json.loads((directory / "expected.json").read_text())
        for bucket, rows in _listings(server).items():
            assert [list(row[:4]) for row in rows] == [row[:4] for row in listed[bucket]], bucket
        different = set(expected) ^ set(_contents(server, listed))
        assert not different, sorted(different)[:10]
        print(f"  all {sum(map(len, listed.values()))} versions and {len(USERS)} users match", flush=True)
    return seconds


def _mirror(directory: Path) -> float:
    cpu = sum(os.times()[2:4])
    with MinioServer(directory, **NO_KMS) as source, MinioServer(directory / "mirror", **NO_KMS) as target:
        source.mc("alias", "set", "target", target.endpoint, ROOT_KEYS.access_key, ROOT_KEYS.secret_key)
        source.mc("mb", *(f"target/{bucket}" for bucket in _BULK))
        begun = time.monotonic()
        for bucket in _BULK:
            source.mc("mirror", "--quiet", f"{ALIAS}/{bucket}", f"target/{bucket}")
        seconds = time.monotonic() - begun
    print(f"mc mirror, from the same volume: {seconds:.1f} s, {sum(os.times()[2:4]) - cpu:.1f} s of CPU")
    return seconds


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument("--dir", type=Path, default=Path("build/takeover"), help="where the volumes are kept")
    parser.add_argument("--prepare", action="store_true", help="only write the volumes")
    given = parser.parse_args()
    volumes = {size: given.dir.absolute() / str(size) for size in (given.objects // 10, given.objects)}
    for size, directory in volumes.items():
        _prepare(directory, size)
        shutil.rmtree(directory / "mirror", ignore_errors=True)
    if given.prepare:
        return 0
    times = [_take_over(directory, size) for size, directory in volumes.items()]
    ratio = times[-1] / _mirror(volumes[given.objects])
    print(f"time of the takeover / time of mc mirror: {ratio:.2f} (target: at most 1)")
    return int(ratio > 1)


if __name__ == "__main__":
    sys.exit(main())
