"""Two sites that replicate both ways, are separated and killed under load, and agree afterwards:
`python -m tests.chaos.replication --seeds N [--first S] [--seconds T] [--cluster]`.

Writers at both sites put, copy, hide, tag, lock and hold objects of a few keys. Meanwhile connections between the sites
break, and servers are killed. Afterwards every version that was acknowledged is at both sites, with the same bytes,
times, tags and locks, and in the same order. With --cluster one site is a cluster of two gateways, which are killed one
at a time.
"""

import argparse
import contextlib
import itertools
import random
import socket
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from app.cli.serve.local_cluster import ClusterSize
from app.cli.serve.role_plan import GATEWAY
from tests.chaos.cluster.under_test import ClusterUnderTest
from tests.support.server import DEVELOPMENT, Server, sdk_client
from tests.support.wire.signer import Credentials

KEYS = [f"k{number}" for number in range(8)] + ["ümläut & <k> %\n😀"]
WRITERS = 3
SETTLE_SECONDS = 120.0
PART = 5 << 20


class Door:
    """A port that leads to a server's S3 port while it is open."""

    def __init__(self, target: Callable[[], int]) -> None:
        self._target = target
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._passing: set[socket.socket] = set()
        self.port = self._listener.getsockname()[1]
        self.is_open = True
        threading.Thread(target=self._serve, daemon=True).start()

    def shut(self) -> None:
        """Break what passes, and let nothing in."""
        self.is_open = False
        for one in list(self._passing):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.shut()
        self._listener.close()

    def _serve(self) -> None:
        while True:
            try:
                outer, _ = self._listener.accept()
            except OSError:
                return
            try:
                if not self.is_open:
                    raise ConnectionRefusedError
                inner = socket.create_connection(("127.0.0.1", self._target()), 5)
            except OSError:
                outer.close()
                continue
            inner.settimeout(None)
            self._passing |= {outer, inner}
            for source, sink in ((outer, inner), (inner, outer)):
                threading.Thread(target=self._pass, args=(source, sink), daemon=True).start()

    def _pass(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)
        for one in (source, sink):
            self._passing.discard(one)
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)


class Site:
    """A server, and the proxy through which the other one reaches it."""

    def __init__(self, name: str, credentials: Credentials, port: Callable[[], int]) -> None:
        """Set up the site. `port()` returns its current S3 port."""
        self.name = name
        self.credentials = credentials
        self._port = port
        self.door = Door(port)

    def client(self) -> Any:
        return client_of(self._port(), self.credentials)

    def add_remote(self, other: "Site") -> None:
        """Know the other site as the remote "other"."""
        raise NotImplementedError

    def kill(self) -> None:
        raise NotImplementedError

    def start(self) -> None:
        raise NotImplementedError

    def close(self) -> None:
        self.door.close()


def client_of(port: int, credentials: Credentials) -> Any:
    """A boto3 client that asks once."""
    return sdk_client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{port}",
        region_name="us-east-1",
        aws_access_key_id=credentials.access_key,
        aws_secret_access_key=credentials.secret_key,
        config=Config(retries={"total_max_attempts": 1}, read_timeout=30, connect_timeout=3),
    )


class ServerSite(Site):
    """A `zapfs server`."""

    def __init__(self, root: Path, name: str) -> None:
        self.server = Server(root / name, workers=1, dev=True).start()
        super().__init__(name, DEVELOPMENT, lambda: self.server.s3_port)

    def add_remote(self, other: Site) -> None:
        secret = self.server.data_dir.parent / f"{self.name}.secret"
        secret.write_text(other.credentials.secret_key)
        keys = "--access-key", other.credentials.access_key, "--secret-key-file", str(secret)
        self.server.admin("remote", "add", "other", f"http://127.0.0.1:{other.door.port}", *keys)

    def kill(self) -> None:
        self.server.kill()

    def start(self) -> None:
        self.server.start()

    def close(self) -> None:
        super().close()
        self.server.close()


class ClusterSite(Site):
    """A cluster. Clients and the other site use its gateways in turn; one of these is killed at a time."""

    def __init__(self, root: Path, name: str) -> None:
        size = ClusterSize(managers=1, gateways=2, hosts=1, devices=1)
        self.cluster = ClusterUnderTest(root / name, size).start()
        self._gateways = self.cluster.names(GATEWAY)
        self._turns = itertools.count()
        super().__init__(name, self.cluster.credentials, self._next_port)

    def _next_port(self) -> int:
        alive = [name for name in self._gateways if self.cluster.processes[name].alive()]
        return self.cluster.member(alive[next(self._turns) % len(alive)]).bind("s3_bind")[1]

    def add_remote(self, other: Site) -> None:
        keys = {"access_key": other.credentials.access_key, "secret_key": other.credentials.secret_key}
        url = f"http://127.0.0.1:{other.door.port}"
        self.cluster.ask("POST", "/v1/remotes", {"name": "other", "url": url, **keys})

    def kill(self) -> None:
        self.cluster.kill(self._gateways[next(self._turns) % len(self._gateways)])

    def start(self) -> None:
        self.cluster.wait_ready(*self._gateways)

    def close(self) -> None:
        super().close()
        self.cluster.close()


@contextlib.contextmanager
def two_sites(root: Path, *, cluster: bool = False) -> Iterator[tuple[Site, Site]]:
    """Two sites that know each other as the remote "other". `cluster`: the first one is a cluster."""
    sites: list[Site] = []
    try:
        sites += [(ClusterSite if cluster else ServerSite)(root, "east")]
        sites += [ServerSite(root, "west")]
        for site, other in (sites, sites[::-1]):
            site.add_remote(other)
        yield sites[0], sites[1]
    finally:
        for site in sites:
            site.close()


class Writer(threading.Thread):
    """Writes to one site until it is stopped. `acknowledged`: the versions it made, by id."""

    def __init__(self, site: Site, bucket: str, seed: str, stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self._site = site
        self._bucket = bucket
        self._dice = random.Random(seed)
        self._stopped = stop
        self._s3 = site.client()
        self.acknowledged: dict[str, str] = {}
        self.counts: Counter[str] = Counter()

    def run(self) -> None:
        acts = [self._put] * 8 + [self._hide, self._copy, self._upload, self._retain] + [self._tag, self._hold] * 3
        while not self._stopped.wait(self._dice.random() / 20):
            act, key = self._dice.choice(acts), self._dice.choice(KEYS)
            try:
                act({"Bucket": self._bucket, "Key": key})
                self.counts[act.__name__.strip("_")] += 1
            except (ClientError, BotoCoreError):
                self.counts["refused"] += 1
                self._s3 = self._site.client()  # the server may have another port now

    def _put(self, place: dict[str, str]) -> None:
        size = self._dice.choice([0, 10, 5_000, 300_000, 2_000_000])
        tags = f"by={self._site.name}" if self._dice.random() < 0.3 else ""
        made = self._s3.put_object(**place, Body=self._dice.randbytes(size), Tagging=tags, Metadata={"of": "v"})
        self.acknowledged[made["VersionId"]] = place["Key"]

    def _hide(self, place: dict[str, str]) -> None:
        self.acknowledged[self._s3.delete_object(**place)["VersionId"]] = place["Key"]

    def _copy(self, place: dict[str, str]) -> None:
        source = {"Bucket": self._bucket, "Key": self._dice.choice(KEYS)}
        made = self._s3.copy_object(**place, CopySource=source, MetadataDirective="REPLACE")
        self.acknowledged[made["VersionId"]] = place["Key"]

    def _upload(self, place: dict[str, str]) -> None:
        upload = {**place, "UploadId": self._s3.create_multipart_upload(**place)["UploadId"]}
        parts = []
        for number, size in enumerate((PART, 100), 1):
            made = self._s3.upload_part(**upload, PartNumber=number, Body=self._dice.randbytes(size))
            parts.append({"PartNumber": number, "ETag": made["ETag"]})
        made = self._s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        self.acknowledged[made["VersionId"]] = place["Key"]

    def _some_version(self, place: dict[str, str]) -> dict[str, str]:
        found = self._s3.list_object_versions(Bucket=self._bucket, Prefix=place["Key"], MaxKeys=20).get("Versions")
        if not found:
            return place
        chosen = self._dice.choice(found)
        return {"Bucket": self._bucket, "Key": chosen["Key"], "VersionId": chosen["VersionId"]}

    def _tag(self, place: dict[str, str]) -> None:
        tags = [{"Key": "n", "Value": str(self._dice.random())}] if self._dice.random() < 0.8 else []
        self._s3.put_object_tagging(**self._some_version(place), Tagging={"TagSet": tags})

    def _hold(self, place: dict[str, str]) -> None:
        status = self._dice.choice(["ON", "OFF"])
        self._s3.put_object_legal_hold(**self._some_version(place), LegalHold={"Status": status})

    def _retain(self, place: dict[str, str]) -> None:
        until = datetime.now(UTC) + timedelta(days=self._dice.randrange(1, 100))
        retention = {"Mode": self._dice.choice(["GOVERNANCE", "COMPLIANCE"]), "RetainUntilDate": until}
        self._s3.put_object_retention(**self._some_version(place), Retention=retention, BypassGovernanceRetention=True)


def stack(s3: Any, bucket: str) -> dict[str, Any]:
    """Every version by id: key, rank among those of its key, and all that clients see of it."""
    found: dict[str, Any] = {}
    ranks: Counter[str] = Counter()
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket, PaginationConfig={"PageSize": 1000})
    listed = [one for page in pages for one in (*page.get("Versions", ()), *page.get("DeleteMarkers", ()))]
    for one in sorted(listed, key=lambda one: (one["Key"], one["VersionId"][-11:]), reverse=True):
        ranks[one["Key"]] += 1
        place = one["Key"], ranks[one["Key"]], one["IsLatest"], one["LastModified"]
        if "ETag" not in one:
            found[one["VersionId"]] = place
            continue
        named = {"Bucket": bucket, "Key": one["Key"], "VersionId": one["VersionId"]}
        head = s3.head_object(**named, ChecksumMode="ENABLED")
        reported = {
            name: value for name, value in head.items() if name not in ("ResponseMetadata", "ReplicationStatus")
        }
        tags = s3.get_object_tagging(**named)["TagSet"] if "TagCount" in head else []
        found[one["VersionId"]] = (*place, reported, tags)
    return found


def difference(east: Site, west: Site, bucket: str) -> list[str]:
    """What one site has otherwise than the other."""
    ours, theirs = stack(east.client(), bucket), stack(west.client(), bucket)
    return [
        f"{version}: east {ours.get(version)}, west {theirs.get(version)}"
        for version in sorted(ours.keys() | theirs.keys())
        if ours.get(version) != theirs.get(version)
    ]


def trouble(sites: tuple[Site, Site], dice: random.Random, seconds: float) -> Counter[str]:
    """Separate and kill the sites for a while; both are up and connected at the end."""
    counts: Counter[str] = Counter()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        time.sleep(dice.uniform(0.2, 1.0))
        what = dice.choice(["part", "part", "part one way", "part one way", "kill", "kill both"])
        counts[what] += 1
        if what.startswith("part"):
            shut = [site.door for site in sites][: 1 if "one" in what else 2]
            for door in shut:
                door.shut()
            time.sleep(dice.uniform(0.5, 3.0))
            for door in shut:
                door.is_open = True
        else:
            killed = sites if "both" in what else [dice.choice(sites)]
            for site in killed:
                site.kill()
            for site in killed:
                site.start()
    return counts


def run(sites: tuple[Site, Site], seed: int, seconds: float) -> str:
    """One seed: what was done. Raises AssertionError where the sites do not agree."""
    dice, bucket = random.Random(seed), f"seed-{seed}"
    destination = {"Bucket": f"arn:aws:s3:other::{bucket}"}
    rule = {
        "ID": "all",
        "Priority": 1,
        "Filter": {"Prefix": ""},
        "Status": "Enabled",
        "DeleteMarkerReplication": {"Status": "Enabled"},
        "SourceSelectionCriteria": {"ReplicaModifications": {"Status": "Enabled"}},
        "Destination": destination,
    }
    configuration = {"Role": "arn:aws:iam::111111111111:role/any", "Rules": [rule]}
    for site in sites:
        site.client().create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    for site in sites:
        site.client().put_bucket_replication(Bucket=bucket, ReplicationConfiguration=configuration)
    stop = threading.Event()
    writers = [Writer(site, bucket, f"{seed} {site.name} {n}", stop) for site in sites for n in range(WRITERS)]
    for writer in writers:
        writer.start()
    troubles = trouble(sites, dice, seconds)
    stop.set()
    for writer in writers:
        writer.join(60)
    end, begun = time.monotonic() + SETTLE_SECONDS, time.monotonic()
    while left := difference(*sites, bucket):
        assert time.monotonic() < end, f"seed {seed}: {len(left)} versions differ, such as\n" + "\n".join(left[:5])
        time.sleep(0.5)
    held = stack(sites[0].client(), bucket)
    lost = [version for writer in writers for version in writer.acknowledged if version not in held]
    assert not lost, f"seed {seed}: {len(lost)} acknowledged versions are gone, such as {lost[:5]}"
    counts = sum((writer.counts for writer in writers), Counter[str]())
    settled = time.monotonic() - begun
    return f"seed {seed}: {len(held)} versions agree after {settled:.1f} s; {dict(counts)}; {dict(troubles)}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=20)
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=10.0, help="of trouble for each seed")
    parser.add_argument("--cluster", action="store_true", help="one site is a cluster")
    given = parser.parse_args()
    made = tempfile.TemporaryDirectory(prefix="zapfs-replication-")
    with made as root, two_sites(Path(root), cluster=given.cluster) as sites:
        for seed in range(given.first, given.first + given.seeds):
            print(run(sites, seed, given.seconds), flush=True)


if __name__ == "__main__":
    main()
