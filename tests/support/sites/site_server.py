"""One site in this process: a server with a control state that changes, and the services of every role."""

import os
import sqlite3
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from zlib import crc32

from app.adapters.kms.local import Sealer
from app.adapters.kms.services import ConfiguredKeyServices
from app.backup.services.objects import LiveStores
from app.core.callbacks import always_false, do_nothing
from app.core.cluster import AccessKey, Account, ClusterState
from app.core.cluster.commands import PutRoot
from app.core.cluster.site import Site
from app.core.cluster.site_status import SiteStatus, follower_conditions
from app.core.health.conditions import Condition
from app.core.model import Bucket, Version
from app.core.s3.lifecycle import LifecycleClock, normalize_lifecycle
from app.operations.node.credentials import command_submitter
from app.ports.key_services import KeyService
from app.services.background.lifecycle import (
    LifecycleActions,
    LifecycleSettings,
    LifecycleSweeper,
    StorageClassTransitions,
)
from app.services.census.register import LossRegister, LostVersion
from app.services.census.suspects import VersionAddress
from app.services.events import system_event_tasks
from app.services.iam.iam import DryRunCluster
from app.services.kms import KmsKeys
from app.services.limits import Quotas
from app.services.snapshots.admin import Snapshots
from app.services.snapshots.worker import SnapshotWorker, WorkerSettings
from app.services.storage.chunk_opener import ChunkOpener
from app.sites.admin import SiteAdmin
from app.sites.copier import KeyCopierDeps
from app.sites.fitness import Fitness
from app.sites.follower import Follower
from app.sites.following import Following
from app.sites.identities import FollowedIdentities
from app.sites.link_server import LinkServer
from app.sites.local_site import LocalSite
from app.sites.locked_versions import LockedVersions
from app.sites.primary_reads import PrimaryReads
from app.sites.rivals import RivalWatch
from app.sites.upkeep import Upkeep
from tests.support.in_process_s3 import InProcessS3, Reply
from tests.support.in_process_server import InProcessServer
from tests.support.metadata_values import sweep
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.sites.network import SiteNetwork

ROOT_KEY = "ROOT-first"
"""The root key of the site "first". It follows, so it is valid at both."""


@dataclass
class SharedClock:
    now_ms: int = 1_800_000_000_000


class _ControlState(DryRunCluster):
    def __init__(self, master_key: bytes) -> None:
        super().__init__(ClusterState())
        self.sealer = Sealer(master_key, os.urandom)


class _Server(InProcessServer):
    """Its time is that of a shared clock, plus `clock_error_ms`."""

    clock_error_ms = 0

    def __init__(self, root: Path, clock: SharedClock, control: _ControlState, remote: MemoryRemote, url: str) -> None:
        self._shared = SharedClock()
        first_id = crc32(root.name.encode()) << 32
        super().__init__(root, remotes=remote, url=url, accounts=control, first_id=first_id)
        self._shared = clock

    @property
    def now_ms(self) -> int:
        return self._shared.now_ms + self.clock_error_ms

    @now_ms.setter
    def now_ms(self, value: int) -> None:
        self._shared.now_ms = value - self.clock_error_ms


class SiteServer:
    """It is named after its directory, and has its own master key and root account. `url`: of a MySQL database."""

    def __init__(self, root: Path, clock: SharedClock, network: SiteNetwork, url: str = "") -> None:
        root.mkdir()
        self.address = f"https://{root.name}.invalid"
        self.master_key = root.name.encode().ljust(32, b".")
        self.control = _ControlState(self.master_key)
        self.state = self.control.state
        self.sealer = self.control.sealer
        self.remote = MemoryRemote("cold", "frozen")
        self.tiers = SimpleNamespace(restorer=None, remote=self.remote)
        self.zapfs = _Server(root, clock, self.control, self.remote, url)
        self.store = self.zapfs.store
        self.commands = command_submitter(self.control, self.zapfs.sources)
        self.kms = KmsKeys(self.commands, self.sealer.seal_material, "us-east-1")
        self._bootstrap(root.name)
        self.snapshots = Snapshots(self.store, self.state, self.zapfs.sources, int)
        self.local = LocalSite(self.store, self.commands, self.sealer, do_nothing, network, lambda: clock.now_ms / 1000)
        self.zapfs.drafts.quotas = Quotas(self.store, self.state, do_nothing)
        self.features: set[str] = set()
        self.health: list[Condition] = []
        self.key_services: dict[str, KeyService] = {}
        self._database = root / "zapfs.db"
        self.warnings: list[str] = []
        self._s3 = InProcessS3(self)
        identities = FollowedIdentities(self.local)
        opener = ChunkOpener(self.store, self.zapfs.chunks)
        reads = PrimaryReads(self.local, identities, self.zapfs.reading, opener, self.zapfs.offload)
        network.servers[self.address] = LinkServer(self.local, reads, identities, self.features).accept
        self.start_agent()

    def _bootstrap(self, name: str) -> None:
        number = crc32(name.encode())
        root = Account(f"{number:012}", f"{number:064x}", "root", "", 0, (self.new_key(f"ROOT-{name}"),), root=True)
        self.submit(PutRoot, root)
        self.kms.ensure()

    def start_agent(self, holder: str = "node") -> None:
        """As a new process, which remembers nothing."""
        services = ConfiguredKeyServices(self.key_services, self.local.monotonic, do_nothing)
        fitness = Fitness(self.local, self.features, services, lambda: self.health)
        self._locked = LockedVersions(self.local, self.zapfs.reading, self.zapfs.blobs, self.zapfs.drafts)
        self.following = Following(self.local, holder, self._make_follower, fitness)
        self.rivals = RivalWatch(self.local, lambda event, _: self.warnings.append(event))
        self.upkeep = self._new_upkeep()
        self.admin = SiteAdmin(self.local, self.upkeep, fitness)

    def _new_upkeep(self) -> Upkeep:
        return Upkeep(self.local, lambda event, _: self.warnings.append(event))

    def _make_follower(self, site: Site) -> Follower:
        zapfs = self.zapfs
        here = LiveStores(self.store, zapfs.chunks, self.remote, zapfs.offload, zapfs.sources)
        deps = KeyCopierDeps(here, zapfs.blobs, zapfs.drafts, zapfs.reading, self._locked)
        return Follower(self.local, site, deps, self.snapshots)

    def close(self) -> None:
        self.following.close()
        self.zapfs.close()

    # --- faults

    def take_image(self) -> Callable[[], None]:
        """As the snapshot of a virtual machine with SQLite. The result rolls this site back to it."""
        database = sqlite3.connect(":memory:")
        with closing(sqlite3.connect(self._database)) as source:
            source.backup(database)
        state = self.state()
        blobs = self.zapfs.chunks.in_written_order()

        def roll_back() -> None:
            self.following.close()
            with closing(sqlite3.connect(self._database)) as target:
                database.backup(target)
            self.store._namespace.invalidate()
            self.control._state = state
            chunks = self.zapfs.chunks
            chunks.delete_many([name.blob_id for name in chunks.names()])
            for name, data in blobs:
                chunks.put(name, memoryview(data))
            self.start_agent()

        return roll_back

    def damage(self, version: Version) -> None:
        """Overwrite its first stored bytes, and record the loss as the census does."""
        content = next(self.zapfs.reading.stored_contents(version))
        page = self.store.content_page(content.ref_id, 0)
        if page.inline is not None:
            self.store.inline_replace(content.ref_id, bytes(byte ^ 1 for byte in page.inline))
        else:
            (blob_id,) = self.store.chunks_live([page.chunks[0].chunk_id], content.ref_id).values()
            self.zapfs.chunks.delete(blob_id)
        LossRegister(self.store).add_versions([LostVersion(VersionAddress.of(version), self.local.now_ms(), "damaged")])

    def repair(self) -> None:
        """One walk over the losses, if that is due."""
        assert any(not self.following.repair() for _ in range(100))

    # --- the control state

    @property
    def site(self) -> Site:
        return self.local.site

    def submit(self, kind: type, *fields: object) -> None:
        self.commands.submit(lambda command_id: kind(command_id, *fields))

    def new_key(self, name: str, secret: str = "") -> AccessKey:
        return AccessKey(name, self.sealer.seal(name, secret or f"secret of {name}"))

    def status(self) -> SiteStatus:
        return self.admin.status()

    def conditions(self) -> list[str]:
        return [condition.code for condition in follower_conditions(self.status())]

    # --- background work

    def keep_up(self) -> None:
        """All steps of the upkeep, without its pause between two checks."""
        upkeep = self._new_upkeep()
        assert any(not upkeep.step() for _ in range(100))

    def wait_for_transfers(self) -> None:
        if self.following.follower is not None:
            self.following.follower.copier.wait()

    def run_lifecycle(self) -> None:
        """As the job does at a primary."""
        transitions = StorageClassTransitions(self.store, ())
        actions = LifecycleActions(self.store, self.zapfs.sources, transitions, system_event_tasks)
        settings = LifecycleSettings("node", LifecycleClock(), 0, do_nothing)
        LifecycleSweeper(self.store, self.zapfs.sources, actions, settings).run()

    def expire_everything(self, bucket: str) -> None:
        """Add a lifecycle rule that is due for all objects."""
        rule = (
            "<Rule><Filter/><Status>Enabled</Status><Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration></Rule>"
        )
        document = normalize_lifecycle(f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode(), bool)
        bucket_id = self.store.bucket_get(bucket).bucket_id
        self.store.bucket_amend(bucket_id, lambda old: replace(old, configs={**old.configs, "lifecycle": document}))

    def collect_garbage(self) -> None:
        """Expire snapshots, and delete the data that has been released for long enough."""
        settings = WorkerSettings("node", self.local.now_ms, int, always_false, do_nothing, self.warnings.append)
        worker = SnapshotWorker(self.store, self.snapshots, settings)
        assert any(not worker.expire() for _ in range(100))
        sweep(self.store)
        self.zapfs.gc.run(hurry=True)

    # --- objects

    def send(
        self, method: str, target: str, body: bytes = b"", headers: Mapping[str, str] | None = None, key: str = ROOT_KEY
    ) -> Reply:
        return self._s3.send(key, method, target, headers, body)

    def ok(self, method: str, target: str, body: bytes = b"", headers: Mapping[str, str] | None = None) -> Reply:
        reply = self.send(method, target, body, headers)
        assert reply.status < 300, reply.body
        return reply

    def buckets(self) -> list[Bucket]:
        """Also those that are kept after their deletion."""
        return [self.local.rows.bucket(bucket_id) for bucket_id, _, _ in self.store.buckets_objects(b"", 1_000)]

    def versions(self, bucket: Bucket) -> list[Version]:
        return self.store.versions_scan(bucket.bucket_id, b"", None, None, 10_000)
