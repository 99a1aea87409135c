"""Destroys a bucket with a key that has `s3:*`, and restores it from a snapshot across a `kill -9`.

`python -m tests.bench.undo [--objects 100000] [--metadata-url URL]`. The AWS CLI performs the destructive steps and
reads the snapshot; a faster client fills and compares the bucket. Exits with 1 if anything differs. It also reports the
rate of the restore, that of small PUTs, and the memory of the process that restores.
"""

import argparse
import hashlib
import json
import multiprocessing
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from tests.bench.crew import Shot, measure
from tests.support.admin_api import ask
from tests.support.identity.iam_users import user_with_policy
from tests.support.server import Server, temporary_directory
from tests.support.shell import Shell
from tests.support.waiting import wait_until
from tests.support.wire.connection import Connection, RawClient

BUCKET = "precious"
ALIAS = f"{BUCKET}--before-s3alias"
PROCESSES = 4
MIB = 1024 * 1024
VOLATILE = {"date", "last-modified", "x-amz-request-id", "x-amz-id-2", "connection"}
STEP_SECONDS_MAX = 3600


class Mismatch(Exception):
    """A step did not have the required result."""


def require(condition: object, text: str) -> None:
    if not condition:
        raise Mismatch(text)


@contextmanager
def step(name: str) -> Iterator[None]:
    begun = time.monotonic()
    yield
    sys.stdout.write(f"{time.monotonic() - begun:7.1f} s  {name}\n")
    sys.stdout.flush()


def key_of(number: int) -> str:
    return f"dir{number % 10}/object-{number:07}"


def body_of(number: int) -> bytes:
    """Most objects are inline; one in 50 has a chunk."""
    return hashlib.shake_128(str(number).encode()).digest(40_000 if number % 50 == 1 else number % 2_000)


def headers_of(number: int) -> dict[str, str]:
    headers = {"content-type": f"text/x-{number % 7}", "x-amz-meta-number": str(number)}
    if number % 4 == 0:
        headers |= {"x-amz-tagging": f"number={number}&kind=test", "cache-control": f"max-age={number}"}
    return headers | ({"x-amz-server-side-encryption": ("AES256", "aws:kms")[number % 2]} if number % 25 == 0 else {})


def put(client: RawClient, connection: Connection, number: int) -> bytes:
    response = client.on(connection, "PUT", f"/{BUCKET}/{key_of(number)}", body_of(number), headers_of(number))
    require(response.status == 200, f"PUT {key_of(number)}: {response.status} {response.code}")
    return b""


def fingerprint(client: RawClient, connection: Connection, key: str) -> tuple[bytes, bytes]:
    """The body, and a digest of it, of all response headers and of the tags."""
    response = client.on(connection, "GET", f"/{BUCKET}/{key}", headers={"x-amz-checksum-mode": "ENABLED"})
    require(response.status == 200, f"GET {key}: {response.status} {response.code}")
    headers = sorted((name, value) for name, value in response.headers.items() if name not in VOLATILE)
    is_tagged = "x-amz-tagging-count" in response.headers
    tags = client.on(connection, "GET", f"/{BUCKET}/{key}?tagging").body if is_tagged else b""
    return response.body, hashlib.sha256(repr(headers).encode() + tags + response.body).digest()


def read(client: RawClient, connection: Connection, number: int) -> bytes:
    body, digest = fingerprint(client, connection, key_of(number))
    require(body == body_of(number), f"{key_of(number)} has other bytes than were written")
    return digest


def _share(action: Callable[..., bytes], client: RawClient, numbers: range) -> list[bytes]:
    with client.connect(120) as connection:
        return [action(client, connection, number) for number in numbers]


def for_each(action: Callable[..., bytes], server: Server, count: int, processes: int = PROCESSES) -> dict[int, bytes]:
    shares = [range(first, count, processes) for first in range(processes)]
    with multiprocessing.get_context("fork").Pool(processes) as pool:
        results = pool.map(partial(_share, action, server.raw()), shares)
    return {
        number: each
        for share, found in zip(shares, results, strict=True)
        for number, each in zip(share, found, strict=True)
    }


def admin(server: Server, method: str, path: str, content: object = None) -> Any:
    status, response = ask(server, method, path, b"" if content is None else json.dumps(content).encode())
    require(status < 300, f"{method} {path}: {status} {response}")
    return response


def aws(shell: Shell, *arguments: str) -> "subprocess.CompletedProcess[str]":
    command = ["aws", "--endpoint-url", shell.server.endpoint, *arguments]
    return subprocess.run(
        command,
        env=shell.environment,
        cwd=shell.home,
        capture_output=True,
        text=True,
        timeout=STEP_SECONDS_MAX,
        check=False,
    )


def aws_output(shell: Shell, *arguments: str) -> str:
    done = aws(shell, *arguments)
    require(done.returncode == 0, f"aws {' '.join(arguments)}: {done.stderr[-1000:]}")
    return done.stdout


def manager_memory(server: Server) -> tuple[float, float]:
    """(resident, peak) MiB of the process that serves the admin API, and runs jobs."""
    titles = {pid: Path(f"/proc/{pid}/cmdline").read_text() for pid in server.worker_pids()}
    (pid,) = (pid for pid, title in titles.items() if "manager" in title)
    status = Path(f"/proc/{pid}/status").read_text()
    resident, peak = (int(re.findall(rf"{name}:\s+(\d+)", status)[0]) / 1024 for name in ("VmRSS", "VmHWM"))
    return resident, peak


class Drill:
    """The steps, in order."""

    def __init__(self, server: Server, home: Path, options: argparse.Namespace) -> None:
        self.server, self.home, self.count, self.options = server, home, options.objects, options
        self.large = hashlib.shake_128(b"large").digest(17 * MIB)  # three parts, with the AWS CLI

    def fill(self) -> None:
        shell = Shell(self.server, self.home)
        aws_output(shell, "s3", "mb", f"s3://{BUCKET}")
        (self.home / "large").write_bytes(self.large)
        aws_output(shell, "s3", "cp", "large", f"s3://{BUCKET}/large", "--sse", "AES256", "--metadata", "a=b")
        for_each(put, self.server, self.count, 4 * PROCESSES)

    def describe(self) -> tuple[dict[int, bytes], bytes]:
        client = self.server.raw()
        with client.connect() as connection:
            body, digest = fingerprint(client, connection, "large")
        require(body == self.large, "the multipart object has other bytes than were written")
        return for_each(read, self.server, self.count), digest

    def destroy(self) -> None:
        keys = user_with_policy(self.server, "stolen", {"Action": "s3:*", "Resource": "*"})
        shell = Shell(replace(self.server, credentials=keys), self.home)
        wait_until(lambda: all(self.server.raw(keys).call("HEAD", f"/{BUCKET}").status == 200 for _ in range(20)))
        damage, by_cli = self.home / "damage", min(self.count, self.options.cli_objects)
        for number in range(by_cli):
            (damage / key_of(number)).parent.mkdir(parents=True, exist_ok=True)
            (damage / key_of(number)).write_bytes(b"encrypted by an attacker")
        with step(f"overwrite everything ({by_cli} objects with aws s3 cp)"):
            for_each(overwrite, shell.server, self.count, 4 * PROCESSES)
            aws_output(shell, "s3", "cp", "--recursive", "--quiet", "damage", f"s3://{BUCKET}")
        with step("delete everything (aws s3 rm, aws s3api delete-objects)"):
            self._delete(shell, by_cli)
        with step("fail to delete the snapshot and the bucket"):
            self._attack_snapshot(shell)

    def _delete(self, shell: Shell, by_rm: int) -> None:
        """Delete all objects.

        `aws s3 rm` sends a request for each key, so the keys above `by_rm` are deleted in batches.
        """

        def delete_batch(first: int) -> None:
            batch = [{"Key": key_of(number)} for number in range(first, min(first + 1_000, self.count))]
            (self.home / f"{first}.json").write_text(json.dumps({"Objects": batch, "Quiet": True}))
            aws_output(shell, "s3api", "delete-objects", "--bucket", BUCKET, "--delete", f"file://{first}.json")

        with ThreadPoolExecutor(PROCESSES) as pool:
            list(pool.map(delete_batch, range(by_rm, self.count, 1_000)))
        aws_output(shell, "s3", "rm", "--recursive", "--quiet", f"s3://{BUCKET}")
        require(admin(self.server, "GET", f"/v1/buckets/{BUCKET}")["objects"] == 0, "the bucket is not empty")

    def _attack_snapshot(self, shell: Shell) -> None:
        for attempt in (("rb", f"s3://{ALIAS}"), ("rm", f"s3://{ALIAS}/large"), ("rb", f"s3://{BUCKET}")):
            require(aws(shell, "s3", *attempt).returncode != 0, f"aws s3 {' '.join(attempt)} succeeded")
        status, _ = ask(shell.server, "DELETE", f"/v1/buckets/{BUCKET}/snapshots/before")
        require(status == 403, f"deleting the snapshot with the admin API returned {status}")

    def read_snapshot(self) -> None:
        shell = Shell(self.server, self.home)
        listed = aws_output(shell, "s3", "ls", "--recursive", f"s3://{ALIAS}/dir1/").splitlines()
        require(
            [line.split()[-1] for line in listed] == [key_of(each) for each in range(1, self.count, 10)],
            "wrong listing",
        )
        aws_output(shell, "s3", "cp", f"s3://{ALIAS}/large", "sample")
        require((self.home / "sample").read_bytes() == self.large, "the snapshot returns other bytes")

    def restore(self) -> str:
        """A small restore is slowed down, so that the kill interrupts it."""
        rate = 0 if self.count >= 20_000 else max(1, self.count // 4)
        job = admin(self.server, "POST", f"/v1/buckets/{BUCKET}/restore", {"snapshot": "before", "rate": rate})
        progress = partial(admin, self.server, "GET", f"/v1/jobs/{job['id']}")
        wait_until(lambda: progress()["processed"] >= self.count // 3 or progress()["finished"], STEP_SECONDS_MAX)
        self.server.kill()
        self.server.start()
        resumed, begun, (idle_mib, _) = progress(), time.monotonic(), manager_memory(self.server)
        require(not resumed["finished"], f"the job was not interrupted: {resumed}")
        while not (job := admin(self.server, "GET", f"/v1/jobs/{job['id']}?wait=0.2"))["finished"]:
            pass
        per_s = (job["processed"] - resumed["processed"]) / (time.monotonic() - begun)
        require((job["state"], job["counts"]) == ("succeeded", {"restored": self.count + 1}), f"the job ended as {job}")
        return (
            f"restore: {per_s:.0f} objects/s{f' (limited to {rate})' if rate else ''}, "
            f"resumed after {resumed['processed']}; "
            f"its process had {idle_mib:.0f} MiB at the start and {manager_memory(self.server)[1]:.0f} MiB at the peak"
        )

    def small_puts(self) -> str:
        self.server.client().create_bucket(Bucket="small")
        signer, seconds = self.server.raw().signer, self.options.put_seconds
        score = measure(Shot(self.server.s3_port, "PUT", 64, seconds, "/small/", signer=signer, body_bytes=1024), [])
        return f"small PUTs: {score.rate:.0f} objects/s (1 KiB, 64 connections, {self.server.workers} workers)"

    def clear(self) -> None:
        for bucket in (BUCKET, "small"):
            job = admin(self.server, "POST", "/v1/jobs", {"operation": "delete", "bucket": bucket, "prefixes": [""]})
            while not job["finished"]:
                job = admin(self.server, "GET", f"/v1/jobs/{job['id']}?wait=5")
            require(job["state"] == "succeeded", f"the job ended as {job}")
        for snapshot in admin(self.server, "GET", f"/v1/buckets/{BUCKET}/snapshots")["snapshots"]:
            admin(self.server, "DELETE", f"/v1/buckets/{BUCKET}/snapshots/{snapshot['name']}")
        wait_until(self._is_collected, STEP_SECONDS_MAX, interval_s=0.5)

    def _is_collected(self) -> bool:
        admin(self.server, "POST", "/v1/gc")
        metrics = self.server.admin_get("/metrics")[1]
        usage = admin(self.server, "GET", f"/v1/buckets/{BUCKET}")
        live = float(re.findall(r"^zapfs_chunk_bytes_live (\S+)", metrics, re.MULTILINE)[0])
        return not (live or usage["bytes"] or usage["part_bytes"] or usage["snapshot_bytes"])

    def run(self) -> list[str]:
        with step(f"write {self.count} objects and one in parts"):
            self.fill()
        with step("record every byte, ETag, tag and header"):
            expected = self.describe()
        with step("take the snapshot"):
            self.server.admin("snapshot", "create", BUCKET, "before")
        self.destroy()
        with step("list and read the snapshot with the AWS CLI"):
            self.read_snapshot()
        with step("restore, with kill -9 after a third"):
            results = [self.restore()]
        with step("compare every byte, ETag, tag and header"):
            require(self.describe() == expected, "headers or tags differ after the restore")
        results.append(self.small_puts())
        with step("delete all objects and snapshots, until no data is stored"):
            self.clear()
        with step("fsck"):
            self.server.stop()
            checked = self.server.launch_raw(["fsck", "--data-dir", str(self.server.data_dir)], STEP_SECONDS_MAX)
            require(checked.returncode == 0, f"fsck: {checked.stdout}{checked.stderr}")
        return results


def overwrite(client: RawClient, connection: Connection, number: int) -> bytes:
    response = client.on(connection, "PUT", f"/{BUCKET}/{key_of(number)}", b"garbage")
    require(response.status == 200, f"PUT {key_of(number)}: {response.status} {response.code}")
    return b""


def main(arguments: list[str]) -> int:
    """The command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument(
        "--cli-objects", type=int, default=2_000, help="objects that aws s3 cp and aws s3 rm handle one by one"
    )
    parser.add_argument("--workers", type=int, default=min(2, os.cpu_count() or 1))
    parser.add_argument("--put-seconds", type=float, default=5.0)
    parser.add_argument("--metadata-url", help="an empty MySQL or MariaDB database (default: SQLite)")
    options = parser.parse_args(arguments)
    if options.objects < 20:
        parser.error("--objects must be at least 20")
    database = {"ZAPFS_METADATA_URL": options.metadata_url} if options.metadata_url else {}
    with (
        temporary_directory() as directory,
        Server(directory / "data", options.workers, dev=True, environment=database) as server,
    ):
        try:
            results = Drill(server, directory, options).run()
        except Mismatch as error:
            sys.stdout.write(f"FAILED: {error}\n{server.log_tail(20)}\n")
            return 1
    sys.stdout.write("\n".join([*results, "everything matches"]) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
