"""A writer that notes when each write was acknowledged, so that a copy can be checked against a time."""

import hashlib
import random
import threading
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from tests.chaos.ledger import ABSENT
from tests.support.sites.real_sites import now_ms
from tests.support.waiting import wait_until

_SIZES = (0, 100, 100, 40_000, 40_000, 1_500_000)
_REUSED_KEYS = 20
_PAUSE_SECONDS = 0.05


@dataclass(slots=True)
class _Write:
    state: str
    acknowledged_ms: int | None = None


class TimedLedger:
    """Creates, overwrites and deletes objects while it is entered. `connect()`: gives a client after each error."""

    def __init__(self, bucket: str, connect: Callable[[], Any]) -> None:
        self.acknowledged = 0
        self._bucket = bucket
        self._connect = connect
        self._writes = defaultdict[str, list[_Write]](list)
        self._dice = random.Random(1)
        self._stopping = threading.Event()

    def __enter__(self) -> "TimedLedger":
        self._stopping.clear()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()

    def await_writes(self, count: int = 20) -> None:
        wanted = self.acknowledged + count
        wait_until(lambda: self.acknowledged >= wanted, 300)

    def _run(self) -> None:
        client = self._connect()
        while not self._stopping.wait(_PAUSE_SECONDS):
            try:
                self._write(client)
            except (BotoCoreError, ClientError):  # the write may have happened
                self._stopping.wait(0.5)
                client = self._connect()

    def _write(self, client: Any) -> None:
        dice = self._dice
        is_new = dice.random() < 0.3
        key = f"new/{dice.randbytes(8).hex()}" if is_new else f"reused/{dice.randrange(_REUSED_KEYS)}"
        body = dice.randbytes(dice.choice(_SIZES)) if is_new or dice.random() < 0.8 else None
        write = _Write(ABSENT if body is None else hashlib.md5(body).hexdigest())
        self._writes[key].append(write)
        if body is None:
            client.delete_object(Bucket=self._bucket, Key=key)
        else:
            encryption = dice.choice(({}, {"ServerSideEncryption": "AES256"}, {"ServerSideEncryption": "aws:kms"}))
            client.put_object(Bucket=self._bucket, Key=key, Body=body, **encryption)
        write.acknowledged_ms = now_ms()
        self.acknowledged += 1

    def verify(self, client: Any, complete_ms: int) -> int:
        """Each key has its last write before `complete_ms`, or a later one. Returns how many writes were before it."""
        proven = 0
        for key, writes in self._writes.items():
            history = [_Write(ABSENT, 0), *writes]
            before = [
                n
                for n, each in enumerate(history)
                if each.acknowledged_ms is not None and each.acknowledged_ms < complete_ms
            ]
            proven += len(before) - 1
            assert self._state(client, key) in {each.state for each in history[before[-1] :]}, (
                key,
                complete_ms,
                writes,
            )
        return proven

    def _state(self, client: Any, key: str) -> str:
        try:
            return hashlib.md5(client.get_object(Bucket=self._bucket, Key=key)["Body"].read()).hexdigest()
        except client.exceptions.NoSuchKey:
            return ABSENT
