"""CPU time per MiB of one transfer between a gateway and a file host: `python -m tests.bench.hop`.

Both sides are the product's code, in two processes, and both are counted. The host's device discards what it receives
and sends from a cached file, so the figures include the checksums but no disk.
"""

import multiprocessing
import os
import statistics
import tempfile
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from multiprocessing.connection import Connection
from pathlib import Path

import gevent

from app.adapters.storage.file_host_client import FileHostClient
from app.adapters.storage.remote_device import RemoteDevice
from app.core.limits import CHUNK_BYTES_MAX, MIB
from app.ports.storage import BlobName
from app.runtime.tasks import ThreadPool
from roles.storage.node_credentials import node_identity
from tests.bench.machine import cpu_seconds, load_average, processor
from tests.support.storage.file_host import PLAIN, hosting

ROUNDS = 9
ROUND_BYTES = 32 * MIB
SIZES = (MIB, CHUNK_BYTES_MAX)
MODES = ("off", "require")


def name_of(size: int) -> BlobName:
    return BlobName(size.to_bytes(16), bytes(32), bytes(16))


def serve(root: Path, parent: Connection) -> None:
    """The host accepts TLS and plaintext."""
    with hosting(root, settings=replace(PLAIN, node_tls="prefer")) as host:
        ((device_id, device),) = host.devices.items()
        for size in SIZES:
            device.put(name_of(size), memoryview(os.urandom(size)))
        device.put = lambda name, data: None
        parent.send((host.address, device_id))
        gevent.sleep(3600)


def cost_ms(transfer: Callable[[], object], size: int, host: int) -> float:
    before = cpu_seconds([host, os.getpid()])
    for _ in range(ROUND_BYTES // size):
        transfer()
    return (cpu_seconds([host, os.getpid()]) - before) * 1000 * MIB / ROUND_BYTES


def print_rows(devices: list[RemoteDevice], size: int, host: int) -> None:
    name, body = name_of(size), memoryview(os.urandom(size))
    transfers = {"GET": lambda device: device.read_fragment(name.blob_id), "PUT": lambda device: device.put(name, body)}
    for method, transfer in transfers.items():
        rounds = [[cost_ms(lambda: transfer(one), size, host) for one in devices] for _ in range(ROUNDS)]  # noqa: B023
        cells = (f"{statistics.median(costs):.1f}" for costs in zip(*rounds, strict=True))
        print(f"| {method} {size // MIB} MiB | {' | '.join(cells)} |")


def main() -> None:
    print(f"{processor()}; load average {load_average()}")
    print("| CPU ms per MiB | TCP | TLS |\n|---|---|---|")
    ours, theirs = multiprocessing.Pipe()
    with tempfile.TemporaryDirectory() as root:
        host = multiprocessing.get_context("fork").Process(target=serve, args=(Path(root), theirs), daemon=True)
        host.start()
        address, device_id = ours.recv()
        with closing(ThreadPool(2)) as offload:
            identities = [node_identity(replace(PLAIN, node_tls=mode), print, str) for mode in MODES]
            devices = [RemoteDevice(device_id, FileHostClient(address, each), offload) for each in identities]
            for size in SIZES:
                print_rows(devices, size, host.pid)
        host.kill()


if __name__ == "__main__":
    main()
