"""The queue of damaged blobs that await healing: a file on each file host, and a client for gateways.

Reports are best effort. Nothing here raises or is durable: the sweeps of placement groups find what gets lost.
"""

import os
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from app.adapters.storage.file_host_client import UnknownRoute
from app.adapters.storage.remote_device import DeviceDirectory
from app.core.blob_protocol import ID_BYTES, PATH_PREFIX
from app.core.callbacks import do_nothing
from app.core.errors import StoreError
from app.core.limits import REPAIR_QUEUE_MAX, REPAIR_REPORT_BLOBS_MAX
from app.core.model import BlobId
from app.core.placement.cluster_map import Placement, blob_id_of
from app.ports.storage import DISCARDED
from app.runtime.telemetry.tolerated import warn_on_error


class FileRepairQueue:
    """app.ports.storage.RepairQueue over two files. Any process reports; only the node agent takes."""

    def __init__(self, path: Path) -> None:
        self._suspects = _IdFile(path)
        self._discarded = _IdFile(path.with_name(DISCARDED))

    def report(self, blob_ids: Sequence[BlobId], why: str) -> None:
        """See RepairQueue."""
        (self._discarded if why == DISCARDED else self._suspects).append(blob_ids)

    def take(self, limit: int) -> list[BlobId]:
        """Remove and return at most `limit` blobs to repair, oldest first, without duplicates."""
        return self._suspects.take(limit)

    def take_discarded(self) -> list[BlobId]:
        """Remove and return the blobs that were reported as DISCARDED."""
        return self._discarded.take(REPAIR_QUEUE_MAX)


class _IdFile:
    """An append-only file of blob ids.

    An append is one write of whole ids. A full file replaces the one set aside earlier, so the oldest reports are
    dropped.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._aside = path.with_suffix(".aside")
        self._taken: dict[BlobId, None] = {}

    def append(self, blob_ids: Sequence[BlobId]) -> None:
        data = b"".join(blob_id_of(blob_id) for blob_id in blob_ids[:REPAIR_QUEUE_MAX])
        with warn_on_error("a repair could not be queued and waits for the scrub", OSError, path=str(self._path)):
            fd = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                written = os.write(fd, data)
                if written % ID_BYTES:  # a full disk: the rest of an id would shift all later ones
                    os.ftruncate(fd, os.fstat(fd).st_size // ID_BYTES * ID_BYTES)
                full = os.fstat(fd).st_size >= REPAIR_QUEUE_MAX * ID_BYTES // 2
            finally:
                os.close(fd)
            if full:
                self._path.replace(self._aside)

    def take(self, limit: int) -> list[BlobId]:
        if len(self._taken) < limit:
            for path in (self._aside, self._path):
                self._take_file(path)
        taken = list(islice(self._taken, limit))
        for blob_id in taken:
            del self._taken[blob_id]
        return taken

    def _take_file(self, path: Path) -> None:
        renamed = path.with_suffix(".taken")
        with warn_on_error("the repair queue cannot be read", OSError, path=str(path)), suppress(FileNotFoundError):
            path.replace(renamed)
            data = renamed.read_bytes()
            renamed.unlink()
            for at in range(0, len(data) - ID_BYTES + 1, ID_BYTES):
                self._taken[data[at : at + ID_BYTES]] = None
        while len(self._taken) > REPAIR_QUEUE_MAX:
            del self._taken[next(iter(self._taken))]


class RemoteRepairQueue:
    """app.ports.storage.RepairQueue of a gateway: reports go to the file host that leads the blob's placement group.

    `send_waiting` is called every REPAIR_REPORT_SECONDS. A report that no host of the group accepts is dropped.

    Discarded blobs are reported to all hosts of the group, and again to those that did not respond. Uploads fail when
    hosts do, which is also when the group's leader changes.
    """

    def __init__(self, placement: Callable[[], Placement], hosts: DeviceDirectory) -> None:
        self._placement = placement
        self._hosts = hosts
        self._waiting: deque[tuple[BlobId, str]] = deque(maxlen=REPAIR_QUEUE_MAX)
        self._discarded: dict[str, deque[BlobId]] = {}  # by the address that has not received them yet
        self.on_queued: Callable[[], object] = do_nothing

    def report(self, blob_ids: Sequence[BlobId], why: str) -> None:
        """See RepairQueue. Returns at once; `send_waiting` sends the report."""
        self._waiting.extend((blob_id_of(blob_id), why) for blob_id in blob_ids)
        self.on_queued()

    def is_empty(self) -> bool:
        return not self._waiting and not self._discarded

    def send_waiting(self) -> None:
        """Send the waiting reports, in batches by host."""
        waiting, self._waiting = self._waiting, deque(maxlen=REPAIR_QUEUE_MAX)
        batches: dict[tuple[tuple[str, ...], str], dict[BlobId, None]] = {}
        for blob_id, why in waiting:
            addresses = self._leader_addresses(blob_id)
            if why != DISCARDED:
                batches.setdefault((addresses, why), {})[blob_id] = None
                continue
            for address in addresses:
                self._discarded.setdefault(address, deque(maxlen=REPAIR_QUEUE_MAX)).append(blob_id)
        for address in list(self._discarded):
            self._send_discarded(address)
        for (addresses, why), batch in batches.items():
            blob_ids = list(batch)
            for start in range(0, len(blob_ids), REPAIR_REPORT_BLOBS_MAX):
                self._send_batch(addresses, why, b"".join(blob_ids[start : start + REPAIR_REPORT_BLOBS_MAX]))

    def _leader_addresses(self, blob_id: BlobId) -> tuple[str, ...]:
        """Addresses of the group's file hosts, in order. The first that is up leads the group."""
        placement = self._placement()
        homes = [placement.devices[number] for number in placement.homes(blob_id) if number in placement.devices]
        nodes = [placement.nodes[device.node_id] for device in homes if device.node_id in placement.nodes]
        return tuple(dict.fromkeys(node.address for node in nodes if node.address))

    def _send_discarded(self, address: str) -> None:
        blob_ids = self._discarded[address]
        try:
            while blob_ids and any(node.address == address for node in self._placement().nodes.values()):
                batch = list(islice(blob_ids, REPAIR_REPORT_BLOBS_MAX))
                self._hosts.client_for(address).call("POST", f"{PATH_PREFIX}/{DISCARDED}", b"".join(batch))
                for _ in batch:
                    blob_ids.popleft()
        except UnknownRoute:  # a host of 0.5.0 or earlier repairs them, and the orphan scan deletes them later
            pass
        except StoreError:  # the next call tries again
            return
        del self._discarded[address]

    def _send_batch(self, addresses: tuple[str, ...], why: str, body: bytes) -> None:
        for address in addresses:
            with suppress(StoreError):  # the next host is tried; otherwise the scrub or the next read finds the damage
                self._hosts.client_for(address).call("POST", f"{PATH_PREFIX}/suspects?why={why}", body)
                return
