"""Adds new devices to the cluster: `add_devices.py HOST,... NUMBER [REDUNDANCY]`.

The arguments are all file hosts, their number of devices, and the profile of the storage class STANDARD.

It waits for the last host and adds all at once, because new objects get the redundancy that the hosts allow. It may be
repeated. It needs nothing but Python.
"""

import json
import subprocess
import sys
import time
from collections import Counter
from typing import Any

WAIT_SECONDS = 900
PAUSE_SECONDS = 3


def main(hosts: list[str], number: int, redundancy: str = "") -> int:
    """Returns the exit code."""
    deadline = time.monotonic() + WAIT_SECONDS
    said = ""
    while missing := missing_hosts(devices := known_devices(), hosts, number):
        waiting = f"waiting for devices of {', '.join(missing)}\n"
        if time.monotonic() > deadline:
            sys.stderr.write(f"gave up {waiting}")
            return 1
        if waiting != said:
            sys.stdout.write(waiting)
            sys.stdout.flush()
        said = waiting
        time.sleep(PAUSE_SECONDS)
    # Before the devices, so that the first objects of a new cluster already use it.
    if redundancy and (code := admin("profile", "STANDARD", redundancy).returncode):
        return code
    if numbers := new_devices(devices, number):
        return admin("add-devices", *map(str, numbers)).returncode
    sys.stdout.write("no device is new\n")
    return 0


def new_devices(devices: list[dict[str, Any]], number: int) -> list[int]:
    """The numbers of the waiting devices. A host with more devices than volumes decides on their replacement itself."""
    known = Counter(device["node_id"] for device in devices if device["state"] != "out")
    return [
        device["number"] for device in devices if device["state"] == "waiting" and known[device["node_id"]] <= number
    ]


def missing_hosts(devices: list[dict[str, Any]], hosts: list[str], number: int) -> list[str]:
    """The hosts of which the managers know fewer devices than expected."""
    known = Counter(device["node_id"] for device in devices)
    return [host for host in hosts if known[host] < number]


def known_devices() -> list[dict[str, Any]]:
    """All devices that the managers know; none without a response."""
    result = admin("devices", "--json", stdout=subprocess.PIPE)
    return json.loads(result.stdout)["devices"] if result.returncode == 0 else []


def admin(*words: str, stdout: int | None = None) -> "subprocess.CompletedProcess[bytes]":
    """Run `zapfs admin cluster`."""
    command = ["zapfs", "admin", "cluster", *words]
    return subprocess.run(command, stdout=stdout, check=False)  # noqa: S603 -- the image's program, our words


if __name__ == "__main__":
    sys.exit(main(sys.argv[1].split(","), int(sys.argv[2]), *sys.argv[3:]))
