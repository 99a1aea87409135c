"""Search and folder sizes against a listing through S3, and their effect on GET requests.

    python -m tests.bench.search [--objects 1000000]

The listing uses a client that parses only the continuation token, so it measures the server. Times of `find` and `du`
include the start of the command.
"""

import argparse
import re
import sqlite3
import statistics
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from urllib.parse import quote

from tests.bench.machine import load_average, processor
from tests.support.server import Server

BUCKET = "large"
SCANS = {
    "find --name": ("find", BUCKET, "--name", "*77777*"),
    "find --iname": ("find", BUCKET, "--iname", "*photo-077777*"),
    "find --iname, most names match, --sort largest": ("find", BUCKET, "--iname", "*.JPG", "--sort", "largest"),
    "find --sort newest": ("find", BUCKET, "--sort", "newest"),
    "find --tag": ("find", BUCKET, "--tag", "project=none"),
    "du": ("du", BUCKET),
}
_COPIES = """
WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < ?)
INSERT INTO obj_head ({columns}) SELECT {values} FROM (SELECT * FROM obj_head LIMIT 1), numbers"""


def fill(server: Server, count: int) -> None:
    """One real object with a tag and metadata, and copies of its row in 100 folders."""
    with server:
        s3 = server.client()
        s3.create_bucket(Bucket=BUCKET)
        s3.put_object(Bucket=BUCKET, Key="first", Body=bytes(4096), Tagging="project=sea", Metadata={"by": "ann"})
        server.stop()
    path = server.data_dir / "metadata" / "zapfs.db"
    path.with_suffix(".db.sums").unlink()  # the next start computes the page checksums again
    own = {
        "key": f"CAST(printf('folder-%03d/photo-%07d.jpg', n * 100 / {count}, n) AS BLOB)",
        "size": "n * 7919 % 1000003",
        "modified_ms": "modified_ms + n",
    }
    with closing(sqlite3.connect(path)) as database, database:
        names = [row[1] for row in database.execute("PRAGMA table_info(obj_head)")]
        values = ", ".join(own.get(name, name) for name in names)
        database.execute(_COPIES.format(columns=", ".join(names), values=values), (count - 1,))


def list_all(server: Server, count: int) -> None:
    """ListObjectsV2, 1,000 keys at a time."""
    raw, token, keys = server.raw(), "", 0
    while True:
        body = raw.call("GET", f"/{BUCKET}?list-type=2{token}").body
        keys += body.count(b"<Key>")
        found = re.search(rb"<NextContinuationToken>([^<]+)", body[:2000] + body[-2000:])
        if found is None:
            assert keys == count
            return
        token = f"&continuation-token={quote(found[1], '')}"


def list_with_boto3(server: Server, count: int) -> None:
    """What `aws s3 ls --recursive` does, for the first `count` keys."""
    pages = server.client().get_paginator("list_objects_v2")
    assert (
        sum(page["KeyCount"] for page in pages.paginate(Bucket=BUCKET, PaginationConfig={"MaxItems": count})) == count
    )


def seconds_of(work: Callable[[], object], rounds: int = 3) -> float:
    """The median."""
    times = []
    for _ in range(rounds):
        begun = time.perf_counter()
        work()
        times.append(time.perf_counter() - begun)
    return statistics.median(times)


def get_latencies(server: Server, work: Callable[[], object]) -> list[float]:
    """Seconds of each GET of one client while `work` runs."""
    raw, latencies = server.raw(), []
    thread = threading.Thread(target=work)
    thread.start()
    while thread.is_alive():
        begun = time.perf_counter()
        assert raw.call("GET", f"/{BUCKET}/first").status == 200
        latencies.append(time.perf_counter() - begun)
    return latencies


def anonymous_mib(server: Server) -> float:
    """Of all processes of the server, without the mapped database file."""
    texts = [Path(f"/proc/{pid}/status").read_text() for pid in server.pids()]
    return sum(int(kib) for text in texts for kib in re.findall(r"RssAnon:\s+(\d+)", text)) / 1024


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=1_000_000)
    count = parser.parse_args().objects
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        server = Server(Path(name) / "data", workers=1, dev=True)
        fill(server, count)
        with server.start():
            listing = seconds_of(partial(list_all, server, count))
            sdk = seconds_of(partial(list_with_boto3, server, count // 50), 1) * 50
            print(f"{processor()}, load {load_average()}, {count:,} objects")
            print(f"listing: {listing:.1f} s; with boto3, scaled from a fiftieth: {sdk:.0f} s")
            print("| | seconds | speedup over the listing | over boto3 | server memory, MiB |\n|---|---|---|---|---|")
            print(f"| before | | | | {anonymous_mib(server):.0f} |")
            for title, arguments in SCANS.items():
                took = seconds_of(partial(server.admin, *arguments))
                print(
                    f"| {title} | {took:.2f} | {listing / took:.1f} | {sdk / took:.0f} | {anonymous_mib(server):.0f} |"
                )
            alone, beside = [], []
            for _ in range(3):
                for title in ("find --name", "du"):
                    alone += get_latencies(server, partial(time.sleep, 1))
                    beside += get_latencies(server, partial(server.admin, *SCANS[title]))
            for percent in (50, 99):
                before, during = (statistics.quantiles(times, n=100)[percent - 1] * 1000 for times in (alone, beside))
                print(f"GET p{percent}: {before:.2f} ms alone, {during:.2f} ms beside a scan: {during / before:.2f}")
            server.stop()


if __name__ == "__main__":
    main()
