"""What TLS costs: the same requests without it, with it, and through an nginx that ends it (the one of
docs/reference/tls.md).

`python -m tests.bench.tls` prints a table. The three ways take turns, so that other load strikes all of them; CPU time
says more than speed on a busy machine.
"""

import socket
import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.bench.client import MIB
from tests.bench.crew import Shot, measure
from tests.bench.machine import cpu_seconds, load_average, processor
from tests.support.certificates import Authority
from tests.support.proxies import running
from tests.support.server import Server, temporary_directory
from tests.support.wire.connection import RawClient
from tests.support.wire.signer import Credentials, Signer
from tests.support.wire.tls import TlsClient

KEYS = Credentials("AKIABENCHBENCHBENCH0", "bench-secret-bench-secret-bench-secret-0")
WORKERS = 2
ROUNDS = 3
SECONDS = 1.5  # of each round
SHOTS = ((4096, 1), (4096, 16), (64 * MIB, 1), (64 * MIB, 4))
OBJECTS = {4096: 64, 64 * MIB: 2}
NAMES = {4096: "4 KiB", 64 * MIB: "64 MiB"}


@dataclass(frozen=True, slots=True)
class Way:
    """How requests reach a server: its port, whose CPU time counts, and the certificates to trust; None for HTTP."""

    name: str
    port: int
    pids: Sequence[int]
    tls: ssl.SSLContext | None

    def raw(self) -> RawClient:
        if self.tls is None:
            return RawClient("127.0.0.1", self.port, KEYS)
        return TlsClient("localhost", self.port, KEYS, context=self.tls)


class Found(NamedTuple):
    """Requests, the time they took, and CPU time of the servers, in seconds."""

    operations: float
    seconds: float
    cpu_s: float

    @property
    def rate(self) -> float:
        return self.operations / self.seconds

    @property
    def cpu_ms(self) -> float:
        """Of one request."""
        return self.cpu_s / self.operations * 1000


def rows(ways: Sequence[Way]) -> Iterator[tuple[str, int, list[Found]]]:
    """(requests, connections, what each way gave)."""
    for size, connections in SHOTS:
        targets = [f"/bench/{size}/{number}" for number in range(OBJECTS[size])]
        for way in ways:
            assert all(way.raw().call("PUT", target, bytes(size)).status == 200 for target in targets)
        for method in ("GET", "PUT"):
            shot = Shot(0, method, connections, SECONDS, signer=Signer(KEYS))
            if method == "GET":
                shot = replace(shot, targets=targets, answer_bytes=size)
            else:
                shot = replace(shot, prefix=f"/bench/put/{size}", body_bytes=size)
            yield f"{method} {NAMES[size]}", connections, in_turn(ways, partial(requests, shot))
    for resumed in (False, True):
        name = f"GET 4 KiB, each on a {'resumed' if resumed else 'new'} connection"
        yield name, 1, in_turn(ways, partial(connecting, resumed))


def in_turn(ways: Sequence[Way], measured: Callable[[Way], Found]) -> list[Found]:
    """What each way gives in all rounds together."""
    rounds = [[measured(way) for way in ways] for _ in range(ROUNDS)]
    return [Found(*map(sum, zip(*parts, strict=True))) for parts in zip(*rounds, strict=True)]


def requests(shot: Shot, way: Way) -> Found:
    """Requests over connections that are kept."""
    score = measure(replace(shot, port=way.port, tls=way.tls), way.pids)
    return Found(score.operations, score.seconds, score.cpu_s)


def connecting(resumed: bool, way: Way) -> Found:
    """A connection for each request. `resumed`: with the TLS session of the one before."""
    client, session = way.raw(), None
    target = "/bench/4096/0"
    head = "".join(f"{name}: {value}\r\n" for name, value in client.head("GET", target).items())
    request = f"GET {target} HTTP/1.1\r\n{head}connection: close\r\n\r\n".encode()
    count, spent, begun = 0, cpu_seconds(way.pids), time.monotonic()
    while time.monotonic() < begun + SECONDS:
        connection = socket.create_connection(("127.0.0.1", way.port), 20)
        if way.tls is not None:
            connection = way.tls.wrap_socket(connection, server_hostname="localhost", session=session)
            assert connection.session_reused is (session is not None)
        with connection:
            connection.sendall(request)
            got = 0
            while piece := connection.recv(65_536):
                got += len(piece)
            assert got > 4096
            session = connection.session if resumed and way.tls is not None else None
        count += 1
    return Found(count, time.monotonic() - begun, cpu_seconds(way.pids) - spent)


def table(found: Iterator[tuple[str, int, list[Found]]]) -> Iterator[str]:
    """Lines of Markdown. The first way is HTTP, the second TLS, the third through nginx."""
    yield "| requests | connections | per second | of HTTP | of nginx | CPU | of HTTP | of nginx |"
    yield "|---|---|---|---|---|---|---|---|"
    for requests, connections, (http, tls, nginx) in found:
        speeds = f"{tls.rate:,.0f} | {tls.rate / http.rate:.2f} | {tls.rate / nginx.rate:.2f}"
        cpu = f"{tls.cpu_ms:.0f}" if tls.cpu_ms >= 10 else f"{tls.cpu_ms:.2f}"
        costs = f"{cpu} ms | {tls.cpu_ms / http.cpu_ms:.2f} | {tls.cpu_ms / nginx.cpu_ms:.2f}"
        yield f"| {requests} | {connections} | {speeds} | {costs} |"


def trusting(authority: Authority) -> ssl.SSLContext:
    """For clients with the usual curve, whatever this machine's OpenSSL prefers: others cost ten times as much."""
    context = authority.context()
    context.set_ecdh_curve("prime256v1")
    return context


def main(root: Path) -> None:
    authority = Authority(root)
    certificate, key = authority.write(root, "server", "localhost")
    quiet = {"ZAPFS_LOG_LEVEL": "warning"}
    files = {"ZAPFS_TLS_CERTIFICATES": str(certificate), "ZAPFS_TLS_KEYS": str(key), "ZAPFS_TLS_LISTENERS": "s3"}
    plain = Server(root / "plain", workers=WORKERS, credentials=KEYS, environment=quiet)
    encrypted = Server(root / "tls", workers=WORKERS, credentials=KEYS, environment=quiet | files)
    (root / "nginx").mkdir()
    with plain, encrypted, running("nginx", plain, root / "nginx") as proxy:
        ways = [
            Way("HTTP", plain.s3_port, plain.pids(), None),
            Way("TLS", encrypted.s3_port, encrypted.pids(), trusting(authority)),
            Way("nginx", proxy.port, [*plain.pids(), *proxy.pids()], trusting(proxy.authority)),
        ]
        assert {way.raw().call("PUT", "/bench").status for way in ways} <= {200, 409}
        print(f"{processor()}, load {load_average()}, {WORKERS} workers", flush=True)
        for line in table(rows(ways)):
            print(line, flush=True)


if __name__ == "__main__":
    with temporary_directory() as where:
        main(where)
