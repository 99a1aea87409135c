"""A cluster loses a whole zone at once: `python -m tests.chaos.cluster.lost_zone [--zone a]`.

Zone a has three file hosts, b has two, and c has one. Each has a manager and a database member, and a and b have a
gateway. Objects are stored with the default profile and as 4+2. All must stay readable, and writes must continue.
"""

import argparse
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from app.cli.serve.local_cluster import ClusterSize
from app.cli.serve.role_plan import GATEWAY
from tests.chaos.cluster.run import make_bucket
from tests.chaos.cluster.under_test import QUICK, ClusterUnderTest
from tests.support import environment
from tests.support.wire.connection import RawClient

ZONES: Final = {
    "a": ("manager-1", "database-1", "gateway-1", "file-1", "file-2", "file-3"),
    "b": ("manager-2", "database-2", "gateway-2", "file-4", "file-5"),
    "c": ("manager-3", "database-3", "file-6"),
}
BUCKET: Final = "lost-zone"
OBJECTS: Final = 100
SECONDS_MAX: Final = 120


def write(client: RawClient, prefix: str) -> dict[str, bytes]:
    objects = {f"/{BUCKET}/{prefix}-{n}": random.Random(f"{prefix}{n}").randbytes(40_000) for n in range(OBJECTS)}
    for path, content in objects.items():
        assert (status := client.call("PUT", path, body=content).status) == 200, f"PUT {path}: {status}"
    return objects


def wait_for_tolerance(cluster: ClusterUnderTest, zones: int) -> None:
    def is_reported() -> bool:
        may_fail = cluster.status().get("zones", {}).get("may_fail", {})
        return all(may_fail.get(scope) == zones for scope in ("reads", "writes", "database", "managers"))

    cluster.eventually(is_reported, f"the status does not say that {zones} zones may fail", SECONDS_MAX)


def may_stop(cluster: ClusterUnderTest, zone: str) -> bool:
    return bool(cluster.ask("POST", "/v1/cluster/ok-to-stop", {"hosts": [f"zone={zone}"]})["ok"])


def lose_zone(cluster: ClusterUnderTest, zone: str) -> str:
    survivor = next(number for number, name in enumerate(cluster.names(GATEWAY)) if name not in ZONES[zone])
    make_bucket(cluster, BUCKET)
    objects = write(cluster.raw(survivor), "default")
    cluster.ask("PUT", "/v1/cluster/profiles/STANDARD", {"data": 4, "parity": 2})
    wait_for_tolerance(cluster, 1)
    objects |= write(cluster.raw(survivor), "coded")
    cluster.eventually(lambda: may_stop(cluster, zone), f"zone {zone} may not be stopped", SECONDS_MAX)
    for name in ZONES[zone]:
        cluster.kill(name)
    killed = time.monotonic()
    first = next(iter(objects))
    cluster.eventually(lambda: cluster.raw(survivor).call("GET", first).status == 200, "no service", SECONDS_MAX)
    seconds = time.monotonic() - killed
    objects |= write(cluster.raw(survivor), "meanwhile")
    client = cluster.raw(survivor)
    unreadable = [path for path, content in objects.items() if client.call("GET", path).body != content]
    assert not unreadable, f"{len(unreadable)} objects are unreadable, such as {unreadable[0]}"
    wait_for_tolerance(cluster, 0)
    assert not any(may_stop(cluster, other) for other in ZONES.keys() - {zone})
    for name in ZONES[zone]:
        cluster.processes[name].start()
    cluster.wait_healed()
    wait_for_tolerance(cluster, 1)
    return f"zone {zone} lost: served again after {seconds:.1f} s; {len(objects)} of {len(objects)} objects were read"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--zone", choices=list(ZONES), default="a")
    zone = parser.parse_args().zone
    environment.isolate()
    root = Path(tempfile.mkdtemp(prefix="zapfs-lost-zone-"))
    zones = {name: {"zone": zone} for zone, names in ZONES.items() for name in names}
    cluster = ClusterUnderTest(root, ClusterSize(databases=3), {**QUICK, **zones})
    try:
        print(lose_zone(cluster.start(), zone))
    except AssertionError as error:
        print(f"{cluster.tails()}\n{cluster.status().get('zones')}\n{error}\nFAILED, see {root}")
        return 1
    finally:
        cluster.close()
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
