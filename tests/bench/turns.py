"""Servers that serve the same requests in turn, so that the machine's other load strikes all alike.

Knows the requests, and what a server must hold for them. Must not know which servers there are.
"""

import contextlib
import os
import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Protocol, TypeVar

from tests.bench.client import MIB
from tests.bench.crew import Score, Shot, measure, names_of, processes_for
from tests.support.wire.connection import Closed, RawClient

LISTED = 1_000
SMALL = 4096
MEDIUM = 100 << 10
STORED = {MEDIUM: 64, SMALL: 64, MIB: 16, 64 * MIB: 2}
CONNECTIONS = {MEDIUM: 16, SMALL: 32, MIB: 8, 64 * MIB: 4}
FILLERS = 8  # connections that store what is read
_Outcome = TypeVar("_Outcome")


class Serving(Protocol):
    """A server that runs."""

    s3_port: int

    def raw(self) -> RawClient:
        """A client with the keys of an account that may do everything."""

    def pids(self) -> Sequence[int]:
        """All its processes."""


@dataclass(frozen=True, slots=True)
class Found:
    """Medians over the rounds, and the rate of each round."""

    rate: float
    cpu_us: float
    p99_s: float
    rates: tuple[float, ...] = ()
    costs: Mapping[str, float] = field(default_factory=dict)


class Side:
    """One of the servers, with what its requests need."""

    def __init__(self, server: Serving, seconds: float) -> None:
        self.server = server
        self._signer = server.raw().signer
        self._seconds = seconds
        self._puts = 0
        self.waiting: Sequence[Serving] = ()
        """The other servers, which are stopped during a measurement."""
        self._there: list[tuple[str, tuple[int, ...]]] = []
        """What puts of small objects left: prefixes, and how many names of each process."""
        self._fill()

    def _fill(self) -> None:
        raw = self.server.raw()
        for bucket in ("/bench", "/listed"):
            assert raw.call("PUT", bucket).status == 200
        for size, count in STORED.items():
            for number in range(count):
                target, body = f"/bench/get/{size}/{number}", os.urandom(size)
                assert raw.call("PUT", target, body).status == 200
                for _ in range(2):  # the second read fills the page cache
                    assert raw.call("GET", target).body == body
        names = [f"/listed/file-{number:05}" for number in range(LISTED + 1)]
        with ThreadPoolExecutor(FILLERS) as pool:
            assert {response.status for response in pool.map(lambda name: raw.call("PUT", name, b"x"), names)} == {200}
        assert raw.call("GET", self._listing).body.count(b"<Key>") == LISTED

    _listing = f"/listed?list-type=2&max-keys={LISTED}"

    def _shot(self, method: str, size: int) -> Shot:
        return Shot(self.server.s3_port, method, CONNECTIONS[size], self._seconds, signer=self._signer)

    def get(self, size: int, method: str = "GET") -> Score:
        """Read what was stored at first."""
        targets = [f"/bench/get/{size}/{number}" for number in range(STORED[size])]
        return self.measured(replace(self._shot(method, size), targets=targets, answer_bytes=size))

    def put(self, size: int) -> Score:
        """Write new objects. Large ones are deleted at once, and nothing is left to the disk for the next server."""
        self._puts += 1
        prefix = f"/bench/put/{self._puts}"
        for who in range(processes_for(CONNECTIONS[size])):
            # Where keys are files, rclone fails requests that make one directory at the same time.
            with contextlib.suppress(OSError, Closed):
                self.server.raw().call("PUT", f"{prefix}/{who}/first", b"x")
        score = self.measured(replace(self._shot("PUT", size), prefix=prefix, body_bytes=size))
        self._there.append((prefix, tuple(min(done, names_of(size)) for done in score.done_each)))
        if size > SMALL:
            self.delete(size)
        os.sync()
        return score

    def delete(self, size: int = SMALL) -> Score:
        """Delete what a put made."""
        if not self._there:
            self.put(size)
        prefix, names = self._there.pop()
        score = self.measured(replace(self._shot("DELETE", size), prefix=prefix, statuses=(204,), names_each=names))
        os.sync()
        return score

    def list_keys(self) -> Score:
        """One page of a bucket."""
        return self.measured(replace(self._shot("GET", SMALL), targets=[self._listing]))

    def measured(self, shot: Shot) -> Score:
        """Make a shot. Raises RuntimeError for a wrong response."""
        return measure(shot, self.server.pids(), [pid for other in self.waiting for pid in other.pids()])


STEPS: dict[str, Callable[[Side], Score]] = {
    "PUT 4 KiB": lambda one: one.put(SMALL),
    "DELETE": lambda one: one.delete(),
    "GET 4 KiB": lambda one: one.get(SMALL),
    "HEAD": lambda one: one.get(SMALL, "HEAD"),
    "LIST 1,000 keys": lambda one: one.list_keys(),
    "PUT 1 MiB": lambda one: one.put(MIB),
    "GET 1 MiB": lambda one: one.get(MIB),
    "PUT 64 MiB": lambda one: one.put(64 * MIB),
    "GET 64 MiB": lambda one: one.get(64 * MIB),
}
ALL_STEPS = STEPS | {"PUT 100 KiB": lambda one: one.put(MEDIUM), "GET 100 KiB": lambda one: one.get(MEDIUM)}
"""With those that run only on request."""


def in_turn(sides: Sequence[Side], names: Sequence[str], rounds: int) -> Iterator[tuple[str, list[Found]]]:
    """Each step for every side, in another order each round."""
    for side in sides:
        side.waiting = [other.server for other in sides if other is not side]
    for name in names:
        yield name, take_turns([partial(ALL_STEPS[name], side) for side in sides], rounds)


def take_turns(steps: Sequence[Callable[[], Score]], rounds: int) -> list[Found]:
    """The medians of each step."""
    return [_median(each) for each in scores_in_turn(steps, rounds)]


def scores_in_turn(steps: Sequence[Callable[[], _Outcome]], rounds: int) -> list[list[_Outcome]]:
    """For each step, the score of each round. The order is reversed in every other round."""
    scores: list[list[_Outcome]] = [[] for _ in steps]
    for turn in range(rounds):
        order = range(len(steps))
        for which in order if turn % 2 == 0 else reversed(order):
            scores[which].append(steps[which]())
    return scores


def _median(scores: Sequence[Score]) -> Found:
    scores = [one for one in scores if one.operations] or scores
    return Found(
        statistics.median(one.rate for one in scores),
        statistics.median(one.cpu_us for one in scores),
        statistics.median(one.p99_s for one in scores),
        tuple(one.rate for one in scores),
        {name: statistics.median(one.costs.get(name, 0.0) for one in scores) for name in scores[0].costs},
    )
