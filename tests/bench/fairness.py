"""How long requests of each class wait while 32 connections are busy, alone and beside other classes: one server, one
run. `python -m tests.bench --fairness`

Knows the loads and how a server is filled for them. Must not know how loads are made (crew) or shown (report).
"""

import os
from collections.abc import Iterator
from dataclasses import dataclass, replace

from tests.bench.client import MIB
from tests.bench.crew import Score, Shot, measure_together
from tests.support.server import Server
from tests.support.wire.signer import Credentials, Signer

BUCKET = "fairness"
LISTED = "fairness-listed"
SMALL_BYTES = 4096
LARGE_BYTES = 64 * MIB
READ_OBJECTS = 256
LISTED_KEYS = 1_000
LOADS = (
    {"GET 4 KiB": 32},
    {"PUT 4 KiB": 32},
    {"LIST": 32},
    {"GET 4 KiB": 16, "LIST": 16},
    {"GET 4 KiB": 24, "PUT 64 MiB": 8},
)
"""Busy connections by class of request."""


@dataclass(frozen=True, slots=True)
class Wait:
    """What one class of a load saw. `beside`: the other classes with their connections."""

    name: str
    connections: int
    beside: str
    score: Score


def waits(server: Server, keys: Credentials, seconds: float) -> Iterator[Wait]:
    """Every load in turn, each class on connections and client processes of its own."""
    shots = shots_of(server, keys, seconds)
    for load in LOADS:
        scores = measure_together([replace(shots[name], connections=load[name]) for name in load], server.pids())
        for name, score in zip(load, scores, strict=True):
            beside = ", ".join(f"{other} x{count}" for other, count in load.items() if other != name)
            yield Wait(name, load[name], beside, score)


def shots_of(server: Server, keys: Credentials, seconds: float) -> dict[str, Shot]:
    """The classes of requests, after what they read was stored."""
    raw = server.raw(keys)
    names = [f"/{BUCKET}/get/{number}" for number in range(READ_OBJECTS)]
    listed = [f"/{LISTED}/folder/{number:06}" for number in range(LISTED_KEYS)]
    for target in (f"/{BUCKET}", f"/{LISTED}", *names, *listed):
        body = os.urandom(SMALL_BYTES) if target in names else b""
        assert raw.call("PUT", target, body).status == 200
    shot = Shot(server.s3_port, "GET", 0, seconds, signer=Signer(keys))
    return {
        "GET 4 KiB": replace(shot, targets=names, answer_bytes=SMALL_BYTES),
        "PUT 4 KiB": replace(shot, method="PUT", prefix=f"/{BUCKET}/put", body_bytes=SMALL_BYTES),
        "LIST": replace(shot, targets=[f"/{LISTED}?list-type=2&max-keys={LISTED_KEYS}"]),
        "PUT 64 MiB": replace(shot, method="PUT", prefix=f"/{BUCKET}/large", body_bytes=LARGE_BYTES),
    }
