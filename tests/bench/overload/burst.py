"""Offers requests at a fixed rate, whatever becomes of them, and watches the store meanwhile.

A client behaves like those of the AWS SDKs, but makes one attempt: it waits a second for 100 Continue, stops sending
when a response arrives, and gives up after a minute without progress.
"""

import asyncio
import itertools
import os
import socket
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.bench.overload.stores import Store, readiness
from tests.support.wire.connection import Closed, RawClient

BUCKET = "/overload"
MIB = 1 << 20
SILENCE_SECONDS_MAX = 60.0
CONCURRENT_MAX = 2_000  # further arrivals are left out
_PIECE_BYTES = 256 * 1024
_SEND_BUFFER_BYTES = 128 * 1024  # larger ones would exhaust the kernel's memory for TCP, which the store shares
_PATTERN = memoryview(os.urandom(8 * MIB))
_OLD_BYTES = 100 * 1024
_names = itertools.count()


class Traffic(NamedTuple):
    """PUTs of new objects, or GETs of one, through these endpoints in turn."""

    method: str
    size: int
    clients: Sequence[RawClient]


@dataclass(slots=True)
class Outcome:
    """Of one burst."""

    seconds: float = 0.0
    results: Counter[str] = field(default_factory=Counter)  # by status and code, or by the kind of failure
    completed_s: list[float] = field(default_factory=list)  # from the start
    reads: Counter[bool] = field(default_factory=Counter)  # of another object, by success
    slowest_read_s: float = 0.0
    unready: int = 0
    critical: int = 0
    conditions: set[str] = field(default_factory=set)
    recovery_s: float = 0.0  # from the end of the burst to the first request that takes about its normal time

    @property
    def rate(self) -> float:
        """Completed requests a second, from the start. A store that works on all at once completes them late."""
        return len(self.completed_s) / self.seconds


def prepare(store: Store, download_bytes: int) -> None:
    """Create the bucket, and the objects that are read."""
    client = store.clients()[0]
    store.wait_for(lambda: client.call("PUT", BUCKET).status in (200, 409))
    for name, size in (("old", _OLD_BYTES), ("download", download_bytes)):
        store.wait_for(
            lambda name=name, size=size: client.call("PUT", f"{BUCKET}/{name}", bytes(_PATTERN[:size])).status == 200
        )


async def request(traffic: Traffic, number: int, name: str = "download") -> str:
    """Returns "200", the status and code of an error, or the kind of a failure."""
    client = traffic.clients[number % len(traffic.clients)]
    try:
        async with asyncio.timeout(SILENCE_SECONDS_MAX) as silence:
            reader, writer = await asyncio.open_connection(client.host, client.port)
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
            try:
                if traffic.method == "PUT":
                    head = await _upload(client, traffic.size, reader, writer, silence)
                else:
                    writer.write(_head(client, "GET", f"{BUCKET}/{name}", {}))
                    head = await reader.readuntil(b"\r\n\r\n")
                return await _result(head, reader, silence)
            finally:
                writer.transport.abort()
    except (OSError, asyncio.IncompleteReadError) as error:
        return type(error).__name__


def _head(client: RawClient, method: str, target: str, headers: dict[str, str]) -> bytes:
    lines = "".join(f"{name}: {value}\r\n" for name, value in client.head(method, target, headers).items())
    return f"{method} {target} HTTP/1.1\r\n{lines}\r\n".encode()


def _moved(silence: asyncio.Timeout) -> None:
    silence.reschedule(asyncio.get_running_loop().time() + SILENCE_SECONDS_MAX)


async def _upload(
    client: RawClient, size: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, silence: asyncio.Timeout
) -> bytes:
    """Returns the head of the final response."""
    head = _head(client, "PUT", f"{BUCKET}/{next(_names)}", {"content-length": str(size)})
    may_send = asyncio.Event()

    async def send() -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(may_send.wait(), 1.0 if size > MIB else 0)
        with suppress(OSError):  # the response, or its absence, tells the result
            writer.write(os.urandom(16))  # so that nothing is deduplicated
            for start in range(16, size, _PIECE_BYTES):
                writer.write(_PATTERN[start : min(size, start + _PIECE_BYTES)])
                await writer.drain()
                _moved(silence)

    writer.write(head[:-2] + b"expect: 100-continue\r\n\r\n" if size > MIB else head)
    sending = asyncio.create_task(send())
    try:
        while (response := await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 100"):
            may_send.set()
        return response
    finally:
        sending.cancel()


async def _result(head: bytes, reader: asyncio.StreamReader, silence: asyncio.Timeout) -> str:
    status = head.split()[1].decode()
    left = int(head.lower().partition(b"content-length:")[2].split()[0])
    if status != "200":
        code = (await reader.readexactly(left)).partition(b"<Code>")[2].partition(b"<")[0]
        return f"{status} {code.decode()}"
    while left:
        left -= len(await reader.readexactly(min(left, _PIECE_BYTES // 4)))
        _moved(silence)
    return status


async def capacity(traffic: Traffic, seconds: float, connections: int) -> float:
    """Requests a second that a few clients complete, each one after the other."""
    began = time.monotonic()

    async def repeat(number: int) -> int:
        done = 0
        while time.monotonic() - began < seconds:
            done += await request(traffic, number) == "200"
        return done

    return sum(await asyncio.gather(*map(repeat, range(connections)))) / (time.monotonic() - began)


async def latency(traffic: Traffic) -> float:
    """Of one request; infinite if it fails."""
    began = time.monotonic()
    return time.monotonic() - began if await request(traffic, 0) == "200" else float("inf")


async def offer(store: Store, traffic: Traffic, rate: float, seconds: float) -> Outcome:
    """Begin `rate` requests a second. At the end, all clients leave."""
    outcome = Outcome(seconds)
    normal_s = min([await latency(traffic) for _ in range(2)])
    began = time.monotonic()
    running: set[asyncio.Task[None]] = set()
    is_over = asyncio.Event()

    async def one(number: int) -> None:
        result = await request(traffic, number)
        outcome.results[result] += 1
        outcome.completed_s += [time.monotonic() - began] * (result == "200")

    watchers = [asyncio.create_task(_watch(store, number, outcome, is_over)) for number in range(len(store.machines))]
    for number in range(int(rate * seconds)):
        await asyncio.sleep(began + number / rate - time.monotonic())
        if time.monotonic() - began >= seconds:
            break
        if len(running) < CONCURRENT_MAX:
            task = asyncio.create_task(one(number))
            running.add(task)
            task.add_done_callback(running.discard)
    await asyncio.sleep(began + seconds - time.monotonic())
    for task in running:
        task.cancel()
    ended = time.monotonic()
    while await latency(traffic) > 2 * normal_s + 0.5 and outcome.recovery_s < 300:
        outcome.recovery_s = time.monotonic() - ended
    is_over.set()
    await asyncio.gather(*watchers)
    return outcome


async def _watch(store: Store, number: int, outcome: Outcome, is_over: asyncio.Event) -> None:
    """Read another object through one machine, and ask for its readiness, about once a second."""
    reading = Traffic("GET", _OLD_BYTES, store.clients())
    while not is_over.is_set():
        began = time.monotonic()
        outcome.reads[await request(reading, number, "old") == "200"] += 1
        outcome.slowest_read_s = max(outcome.slowest_read_s, time.monotonic() - began)
        if store.name != "MinIO":
            try:
                status, verdict, conditions = await asyncio.to_thread(readiness, store.machines[number])
            except (OSError, Closed):
                status, verdict, conditions = 0, "", ""
            outcome.unready += status != 200
            outcome.critical += verdict == "critical"
            outcome.conditions.update(filter(None, conditions.replace(" ", "").split(",")))
        await asyncio.sleep(1)
