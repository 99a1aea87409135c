"""Uploads of new objects under a ledger."""

import hashlib
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from tests.chaos.ledger import ABSENT, Ledger, Model, lines_of

BUCKET = "bucket"
_THREADS = 3


class Uploads:
    """The only client. `stored`: the bytes that were acknowledged."""

    def __init__(self, stack: ExitStack, path: Path, clients) -> None:
        """Create the bucket. `clients()`: one for each gateway that runs."""
        self._path, self._clients = path, clients
        self._ledger = stack.enter_context(closing(Ledger(path)))
        self._numbers, self._lock = count(), threading.Lock()
        self.stored, self.last_error = 0, ""
        clients()[0].create_bucket(Bucket=BUCKET)

    def put(self, size: int) -> int:
        """Returns the status of the response; 0 without one. The gateways take turns."""
        number, body, clients = next(self._numbers), os.urandom(size), self._clients()
        self._ledger.intend(key := f"object-{number}", hashlib.md5(body).hexdigest())
        try:
            clients[number % len(clients)].put_object(Bucket=BUCKET, Key=key, Body=body)
        except (ClientError, BotoCoreError) as error:
            status = error.response["ResponseMetadata"]["HTTPStatusCode"] if isinstance(error, ClientError) else 0
            if status == 507:
                self._ledger.settle(key, happened=False)
            self.last_error = f"{key}: {error}"
            return status
        self._ledger.settle(key, happened=True)
        with self._lock:
            self.stored += size
        return 200

    def fill(self, total: int, size: int) -> set[int]:
        """Upload `total` bytes, and stop at the first failure. Returns the statuses of the failures."""
        failures = set()

        def put(_):
            if not failures and (status := self.put(size)) != 200:
                failures.add(status)

        with ThreadPoolExecutor(_THREADS) as pool:
            list(pool.map(put, range(total // size)))
        return failures

    def verify(self) -> int:
        """Read every object. Returns the number of those that were acknowledged."""
        model, clients = Model(), self._clients()
        model.replay(lines_of(self._path))

        def state(number, key):
            client = clients[number % len(clients)]
            try:
                return hashlib.md5(client.get_object(Bucket=BUCKET, Key=key)["Body"].read()).hexdigest()
            except client.exceptions.NoSuchKey:
                return ABSENT

        with ThreadPoolExecutor(_THREADS) as pool:
            found = dict(zip(model.keys, pool.map(state, count(), model.keys), strict=True))
        assert not {key: one for key, one in found.items() if one not in model.keys[key].states()}
        return model.acknowledged
