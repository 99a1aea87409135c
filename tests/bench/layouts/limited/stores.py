"""Starts ZapFS, MinIO and Garage on the machines of a limited layout. Databases are not on the simulated disks."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from app.cli.admin.client import AdminClient, AdminCredentials
from tests.bench.layouts.limited.hardware import Hardware
from tests.bench.layouts.limited.plan import COPIES, Profile
from tests.bench.layouts.servers import WORKERS, await_shards
from tests.bench.overload import stores
from tests.bench.overload.stores import OPS_PORT, S3_PORT, Machine, Store
from tests.bench.sandbox import call
from tests.bench.stores import KEYS
from tests.support.fetched import fetch_from_conda_forge

MINIO, GARAGE = "MinIO", "Garage"
GARAGE_RELEASE = "2.2.0"
STORAGE_CLASSES = ("STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "REDUCED_REDUNDANCY")
SERVER_PROFILE = Profile(2, 2)  # the default of ZapFS and of MinIO on four disks
_GARAGE_SETTINGS = """
metadata_dir = "{root}/meta"
data_dir = [{disks}]
db_engine = "lmdb"
metadata_fsync = true
data_fsync = true
replication_factor = 3
rpc_bind_addr = "{address}:3901"
rpc_public_addr = "{address}:3901"
rpc_secret = "{secret}"
[s3_api]
s3_region = "us-east-1"
api_bind_addr = "{address}:{s3_port}"
"""


@dataclass(frozen=True, slots=True)
class Side:
    """A store with one profile. `headers` select the profile in a PUT."""

    store_name: str
    profile: Profile
    store: Store
    hardware: Hardware
    headers: Mapping[str, str] = field(default_factory=dict)

    def pids(self) -> list[int]:
        return [pid for machine in self.hardware.machines for pid in machine.pids()]


def zapfs(name: str, program: Sequence[str], profiles: Sequence[Profile], hardware: Hardware) -> list[Side]:
    """A cluster has a storage class for each profile, because a further cluster would take CPU time even while idle."""
    store = stores.zapfs(hardware.links, hardware.machines, WORKERS, program)
    credentials = AdminCredentials(store.keys.access_key, store.keys.secret_key)
    admin = AdminClient(f"http://{hardware.machines[0].address}:{OPS_PORT}", credentials, "us-east-1")
    if len(hardware.machines) == 1:
        store.wait_for(lambda: admin.request("GET", "/v1/disks")["disks_may_fail"] == SERVER_PROFILE.parity)
        return [Side(name, SERVER_PROFILE, store, hardware)]
    classes = dict(zip((one for one in profiles if one != COPIES), STORAGE_CLASSES, strict=False))
    for profile, storage_class in classes.items():
        admin.request("PUT", f"/v1/cluster/profiles/{storage_class}", profile._asdict())
    store.wait_for(lambda: _is_settled(admin.request("GET", "/v1/cluster"), len(hardware.disks)))
    headers = {profile: {"x-amz-storage-class": storage_class} for profile, storage_class in classes.items()}
    return [Side(name, one, store, hardware, {} if one == COPIES else headers[one]) for one in profiles]


def _is_settled(status: Mapping[str, Any], disks: int) -> bool:
    return bool(status["healed"])


def minio(hardware: Hardware) -> list[Side]:
    """With its default parity, which is checked."""
    store = stores.minio(hardware.links, hardware.machines)
    profile = SERVER_PROFILE if len(hardware.machines) == 1 else Profile(8, 4)
    await_shards(store.clients(), [disk / "minio" for one in hardware.machines for disk in one.disks], profile.data)
    return [Side(MINIO, profile, store, hardware)]


def garage_program() -> Path:
    """Downloads it on first use, so call this before entering the sandbox."""
    return fetch_from_conda_forge(f"garage =={GARAGE_RELEASE}") / "bin" / "garage"


def garage(hardware: Hardware) -> list[Side]:
    """Three copies, which are synced as those of the other stores are."""
    store, secret = Store(GARAGE, hardware.machines, hardware.links), os.urandom(32).hex()
    first, *others = hardware.machines
    for machine in hardware.machines:
        _start_garage(machine, secret)
    store.wait_for(lambda: all(client.call("GET", "/").status for client in store.clients()))
    nodes = {machine.address: _garage(machine, "node", "id", "-q").strip() for machine in hardware.machines}
    for machine in others:
        _garage(first, "node", "connect", nodes[machine.address])
    for address, node in nodes.items():
        _garage(first, "layout", "assign", "-z", address, "-c", "30G", node.partition("@")[0])
    _garage(first, "layout", "apply", "--version", "1")
    _garage(first, "key", "import", "--yes", KEYS.access_key, KEYS.secret_key)
    _garage(first, "key", "allow", "--create-bucket", KEYS.access_key)
    store.wait_for(lambda: all(client.call("GET", "/").status == 200 for client in store.clients()))
    return [Side(GARAGE, COPIES, store, hardware)]


def _start_garage(machine: Machine, secret: str) -> None:
    for disk in machine.disks:
        (disk / "garage").mkdir()
    disks = ", ".join(f'{{ path = "{disk}/garage", capacity = "8G" }}' for disk in machine.disks)
    values = {"root": machine.root, "disks": disks, "address": machine.address, "secret": secret, "s3_port": S3_PORT}
    (machine.root / "garage.toml").write_text(_GARAGE_SETTINGS.format(**values))
    machine.start(garage_program(), "-c", machine.root / "garage.toml", "server", RUST_LOG="warn")


def _garage(machine: Machine, *words: str) -> str:
    return call(*machine.inside, garage_program(), "-c", machine.root / "garage.toml", *words)
