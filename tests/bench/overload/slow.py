"""Slow clients beside a fast one with the same access key, on a store that has room for all of them."""

import os
import random
import statistics
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from tests.bench.overload.burst import BUCKET, MIB
from tests.bench.overload.stores import CLIENT_ADDRESS, Store
from tests.support.slow_uploads import SlowUploads
from tests.support.wire.connection import Closed, RawClient

WAIT_SECONDS_MAX = 3.0  # the AWS SDK for C++ then gives up
_KIB = 1024
_FAST_BYTES = 2 * MIB


class Scenario(NamedTuple):
    """Slow uploads: `at_once` first, and `each_second` later. `uplink`: if they share one, its rate for tc(8)."""

    at_once: int
    each_second: int
    size: int
    rates: Sequence[int]  # bytes a second; each upload has one of them
    uplink: str = ""


SCENARIOS = {
    "one uplink": Scenario(16, 0, 10 * MIB, [MIB], "6mbit"),
    "phones": Scenario(0, 2, 4 * MIB, range(100 * _KIB, 300 * _KIB)),
    "crowd": Scenario(100, 0, 16 * MIB, [200 * _KIB]),
    "mixed rates": Scenario(12, 1, 16 * MIB, [20 * _KIB, 200 * _KIB, MIB, 2 * MIB]),
}


class Outcome(NamedTuple):
    """Of one scenario. An upload that has not begun by the end counts as `unbegun`."""

    longest_wait_s: float  # of a slow upload, before it may send its body
    unbegun: int
    fast_s: Sequence[float]  # of each fast upload
    failures: Counter[int | str]

    def __str__(self) -> str:
        text = f"slow uploads began within {self.longest_wait_s:.1f} s, {self.unbegun} did not"
        if self.fast_s:
            text += f"; fast ones took {statistics.median(self.fast_s):.2f} s, at most {max(self.fast_s):.2f} s"
        return f"{text}; failures: {dict(self.failures)}"

    def misses(self) -> Iterator[str]:
        if self.failures or self.unbegun:
            yield "failed requests"
        if max([self.longest_wait_s, *self.fast_s]) > WAIT_SECONDS_MAX:
            yield "wait"


def run(store: Store, scenario: Scenario, seconds: float) -> Outcome:
    """The fast client uploads once a second, unless it would share the uplink."""
    client, chance = store.clients()[0], random.Random(1)
    fast_s: list[float] = []
    results: list[int | str] = []
    with ExitStack() as stack:
        if scenario.uplink:
            store.links.limit(CLIENT_ADDRESS, scenario.uplink, 64 * _KIB)
            stack.callback(store.links.limit, CLIENT_ADDRESS, "10gbit", 64 * MIB)
        slow = stack.enter_context(SlowUploads(client, f"{BUCKET}/slow"))
        count, began = 0, time.monotonic()
        while (elapsed := time.monotonic() - began) < seconds:
            due = scenario.at_once + int(min(elapsed, seconds - 2 * WAIT_SECONDS_MAX) * scenario.each_second)
            while count < due:
                slow.begin(scenario.size, chance.choice(scenario.rates))
                count += 1
            if not scenario.uplink:
                results.append(_upload(client))
                fast_s.append(time.monotonic() - began - elapsed)
            time.sleep(max(0.0, began + elapsed + 1 - time.monotonic()))
        failures = Counter(result for result in results + slow.results if result != 200)
        return Outcome(max(slow.waits_s, default=0.0), count - len(slow.waits_s), fast_s, failures)


def _upload(client: RawClient) -> int | str:
    try:
        with client.connect(120.0) as connection:
            return client.on(connection, "PUT", f"{BUCKET}/fast", os.urandom(_FAST_BYTES)).status
    except (Closed, OSError) as error:
        return type(error).__name__
