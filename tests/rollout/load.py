"""Clients that write and read until their standard input ends: python -m tests.rollout.load ENDPOINT [--keep] [--retry]

Every failed request is counted. They do not retry, or with --retry as boto3 does by default. At the end they read all
objects once more. With --keep, they never overwrite an object, so every acknowledged write is verified.
"""

import collections
import itertools
import json
import os
import random
import sys
import threading
import time
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

BUCKET = "load"
SIZES = (1_000, 100_000)
"""In the database, and on the file hosts."""


class Client(threading.Thread):
    """Writes an object and reads an earlier one, again and again."""

    def __init__(self, s3: Any, number: int, ended: threading.Event, *, keep: bool) -> None:
        super().__init__()
        self.counts = collections.Counter[str]()
        self._s3, self._number, self._ended = s3, number, ended
        self.acknowledged: list[float] = []
        """The time of each acknowledged write, in seconds since the epoch."""
        self._keep = keep
        self._stored: dict[str, bytes] = {}

    def run(self) -> None:
        written = 0
        while not self._ended.wait(0.3 if self._keep else 0.05):
            written += 1
            name = f"{os.getpid()}-{written}" if self._keep else written % 100
            key, content = f"{self._number}-{name}", os.urandom(random.choice(SIZES))
            self._stored.pop(key, None)
            if self._counted("written", lambda key=key, content=content: self._put(key, content)):
                self._stored[key] = content
                self.acknowledged.append(time.time())
            if self._stored:
                self._counted("read", lambda: self._compare(random.choice(list(self._stored))))
        for key in self._stored:
            self._counted("read at the end", lambda key=key: self._compare(key))

    def _put(self, key: str, content: bytes) -> None:
        self._s3.put_object(Bucket=BUCKET, Key=key, Body=content)

    def _compare(self, key: str) -> None:
        if self._s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() != self._stored[key]:
            self.counts["wrong"] += 1

    def _counted(self, what: str, request: Any) -> bool:
        try:
            request()
        except (BotoCoreError, ClientError) as error:
            self.counts["failed"] += 1
            sys.stderr.write(f"{time.strftime('%T')} {what}: {error}\n")
            return False
        self.counts[what] += 1
        return True


def main() -> None:
    settings = Config(retries={"total_max_attempts": 1}, connect_timeout=3, read_timeout=120)
    s3 = boto3.client("s3", endpoint_url=sys.argv[1], config=None if "--retry" in sys.argv else settings)
    s3.create_bucket(Bucket=BUCKET)
    stop = threading.Event()
    clients = [Client(s3, number, stop, keep="--keep" in sys.argv) for number in range(3)]
    for client in clients:
        client.start()
    sys.stdout.write("started\n")
    sys.stdout.flush()
    sys.stdin.read()
    stop.set()
    counts = collections.Counter[str]()
    for client in clients:
        client.join()
        counts += client.counts
    acknowledged = sorted(itertools.chain.from_iterable(client.acknowledged for client in clients))
    sys.stdout.write(json.dumps({"counts": counts, "acknowledged": acknowledged}))


if __name__ == "__main__":
    main()
