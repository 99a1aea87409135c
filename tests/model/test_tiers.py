"""A tier's tasks and records agree with their version after every step, whatever happens between two calls of a worker.

Before and after each of its calls to the database and the remote, a worker can stall, fail or be killed. During a
stall, time passes, the other workers take over, and clients and lifecycle passes act on what they read earlier.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from random import Random

import pytest

from app.core import limits
from app.core.errors import Conflict, Missing, S3Error, Unavailable
from app.core.model import FOR_GOOD, Version
from app.core.s3.lifecycle import DAY_MS, LifecycleClock
from app.core.s3.tiers import MOVE_QUEUE, NEEDED, OBJECT_QUEUE, RESTORE_QUEUE
from app.services import events
from app.services.tiering.remote_objects import TierObjects
from app.services.tiering.worker import LEASE_MS, TierSettings, TierWorker
from tests.support.in_process_server import noise
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.tiered_server import Tiers
from tests.support.seeds import seeds

TIERS = ("COLD", "FROZEN")
PAUSES_MS = (0, 0, 6_000, LEASE_MS + 1, LEASE_MS + 1, 700_000, limits.TIER_ATTEMPT_MS_MAX, 2 * DAY_MS)
_CHANGES = ("tier_change", "delete_object", "tasks_finish", "tier_task_end", "tasks_done")


class Interrupted:
    """Passes calls on, and lets the world act before and after each."""

    def __init__(self, real: object, process: "Process") -> None:
        self._real, self._process = real, process

    def __getattr__(self, name: str):
        found = getattr(self._real, name)
        if name == "get":  # Remotes
            return lambda _: self
        if not callable(found):
            return found

        def call(*args, **options):
            is_change = (args[0] if name == "call" else name) in _CHANGES
            self._process.interrupt(is_change)
            result = found(*args, **options)
            self._process.interrupt(is_change)
            return result

        return call


class Process:
    def __init__(self, world: "World", name: str) -> None:
        self.world, self.is_dead = world, False
        tiers, zapfs = world.tiers, world.tiers.zapfs
        objects = TierObjects(zapfs.reading, Interrupted(tiers.remote, self), zapfs.sources.new_id, lambda _: None)
        settings = TierSettings(name, LifecycleClock(), events.system_event_tasks, tiers.failures.append)
        stores = tiers.stores._replace(objects=objects)
        self.worker = TierWorker(Interrupted(zapfs.store, self), zapfs.sources, stores, settings)

    def work(self) -> None:
        """As `step`, but one task at a time, so that the seed decides the order."""
        for storage_class in self.world.random.sample(TIERS, 2):
            for due in self.worker._due(storage_class, 10) if self.worker._lease.hold() else ():
                self.worker._do(storage_class, *due)

    def interrupt(self, is_change: bool) -> None:
        world, random = self.world, self.world.random
        if self.is_dead:
            raise Unavailable("killed")
        if world.budget <= 0 or random.random() > (0.3 if is_change else 0.02) * len(world.idle) / 2:
            return
        if world.has_faults and random.random() < 0.25:
            self.is_dead = random.random() < 0.3
            raise Unavailable("no response")
        with world.remembering_failures():
            for _ in range(random.randint(1, 4)):
                world.act()


class World:
    def __init__(self, tiers: Tiers, seed: int) -> None:
        self.tiers, self.zapfs, self.random = tiers, tiers.zapfs, Random(seed)
        self.has_faults, self.budget = seed % 2 == 1, 60
        self.idle = [Process(self, name) for name in "abc"]
        self.violations: list[Exception] = []
        self.history: list[str] = []
        self.data = b""
        self.put()
        self.read = self.tiers.current()  # by a lifecycle pass

    @contextmanager
    def remembering_failures(self) -> Iterator[None]:
        """A stalled worker would take them for its own."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 -- raised after the step
            self.violations.append(error)
            self.budget = 0

    def act(self) -> None:
        self.budget -= 1
        weights = {self.work: 12, self.restore: 4, self.read_again: 3, self.transition: 3, self.put: 1}
        (action,) = self.random.choices(list(weights), list(weights.values()))
        self.history.append(f"{3 - len(self.idle)} stalled: {action.__name__}")
        action()
        self.check()

    def put(self) -> None:
        self.data = noise(self.random.choice((100, 40_000, 90_000)), self.budget)
        self.tiers.put(self.data, self.random.choice(("STANDARD", *TIERS)))

    def work(self) -> None:
        self.zapfs.now_ms += self.random.choice(PAUSES_MS)
        self.zapfs.gc.run(hurry=True)
        if self.idle:
            process = self.idle.pop(self.random.randrange(len(self.idle)))
            with suppress(Unavailable):
                process.work()
            self.idle.append(Process(self, f"after {self.budget}") if process.is_dead else process)

    def restore(self) -> None:
        days = self.random.choice((1, 1, 1, FOR_GOOD))
        with suppress(S3Error):
            self.tiers.restore(days)

    def read_again(self) -> None:
        self.read = self.tiers.current()

    def transition(self) -> None:
        target, transitions = self.random.choice(("STANDARD_IA", *TIERS)), self.tiers.transitions
        with suppress(Conflict, Missing):
            if not transitions.queue(self.read, target, self.zapfs.now_ms):
                transitions.move(self.zapfs.store.bucket_get("bucket"), self.read, target)

    def check(self) -> None:
        version = self.tiers.current()
        tier = version.attributes.tier
        assert b"".join(map(bytes, self.zapfs.reading.read_stored(version, 0, version.size))) == self.data
        if tier is None:
            return
        if tier.place is None:
            assert self.due(MOVE_QUEUE, version, version.ref_id) is not None
        else:
            assert self.due(OBJECT_QUEUE, version, tier.place.object_id) == NEEDED
            assert tier.place.key in [key for _, key, _ in self.tiers.remote.objects()]
        if tier.restoring or tier.restored_ms:
            latest_ms = max(0 if tier.restoring else tier.restored_ms, self.zapfs.now_ms + limits.TIER_BACKOFF_MS_MAX)
            due_ms = self.due(RESTORE_QUEUE, version, version.ref_id)
            assert due_ms is not None
            assert due_ms <= latest_ms

    def due(self, kind: str, version: Version, task_id: bytes) -> int | None:
        assert version.attributes.storage_class in TIERS
        found = self.zapfs.store.tasks_get(kind + version.attributes.storage_class, [task_id])
        return found[0].due_ms if found else None

    def settle(self) -> None:
        for _ in range(3):
            self.zapfs.now_ms += DAY_MS
            self.tiers.worker.step()  # twice, because a tier skips a version that the other one is working on
            self.tiers.worker.wait()
            self.tiers.work(1)
            self.check()


@pytest.mark.parametrize("seed", seeds(300, quick=15))
def test_tasks_and_records_follow_their_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(limits, "TIER_PART_BYTES", 60_000)
    tiers = Tiers(tmp_path, MemoryRemote("cold", "frozen"))
    with closing(tiers.zapfs):
        world = World(tiers, seed)
        while world.budget > 0:
            world.act()
        for violation in world.violations:
            violation.add_note("\n".join(world.history))
            raise violation
        world.settle()
        tier = tiers.current().attributes.tier
        assert tier is None or (tier.place is not None and not tier.restoring)
        for storage_class in TIERS:
            tiers.admin().empty(storage_class)
            while tiers.worker.empty():
                pass
        world.settle()
        assert tiers.current().attributes.tier is None
        assert not tiers.zapfs.store.has_tasks("tier")
        assert not [failure for failure in tiers.failures if "is in use" in failure]
        if not world.has_faults:  # an upload that arrives after its deletion, of a worker that then dies, is left
            assert list(tiers.remote.objects()) == []
            tiers.check()
