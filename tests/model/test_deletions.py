"""Random uploads, deletions, device failures, pauses and crashes of the collector neither lose nor leak a fragment."""

from contextlib import closing, suppress
from random import Random

import pytest

from app.core.backup_holds import BLOB_QUEUE
from app.core.errors import Unavailable
from app.core.placement.cluster_map import blob_id_of
from app.services.background.device_queues import device_backlogs
from tests.support.storage.chunk_stores import payload_of
from tests.support.storage.memory_cluster import placed
from tests.support.storage.profiles import COLD, LENGTH, Cluster

STEPS = 120
WRITES = ("outbox_step", "blobs_removed", "deletions_defer", "deletions_finish")


class World(Cluster):
    """Four keys share three bodies, so that deleted chunks are often stored again."""

    def __init__(self, root, env, seed):
        super().__init__(root, env)
        self.random = Random(seed)
        self.bodies = {}
        self.is_paused = False
        self.deferred = 0

    def fragments(self):
        return {name.blob_id for device in self.env.devices.values() for name in device.store.names()}

    def needed(self):
        blob_ids = {entry.blob_id for key in self.bodies for entry in self.entries(key)}
        return {fragment for fragment in self.fragments() if blob_id_of(fragment) in blob_ids}

    def upload(self):
        key = b"%d" % self.random.randrange(4)
        body = payload_of(self.random.randrange(3), LENGTH)
        self.env.start()
        self.put(key, body, "COLD")
        self.env.store.close()
        self.bodies[key] = body

    def delete(self):
        key = b"%d" % self.random.randrange(4)
        self.zapfs.delete(key)
        self.bodies.pop(key, None)

    def collect(self):
        self.env.start()
        self.env.stop(*self.random.sample(sorted(self.env.devices), self.random.randrange(4)))
        self.zapfs.later(self.random.choice([1, 10, 400]))
        before = self.fragments() if self.is_paused else self.needed()
        with suppress(Unavailable):
            self.zapfs.gc.run(hurry=self.random.random() < 0.5)
        assert before <= self.fragments()
        self.deferred += len(device_backlogs(self.zapfs.store))

    def crash(self):
        """A write of the collector fails, before or after its commit, and the process is replaced."""
        name = self.random.choice(WRITES)
        write = getattr(self.zapfs.store, name)

        def fail(*values):
            if self.random.random() < 0.5:
                write(*values)
            raise Unavailable("crashed")

        setattr(self.zapfs.store, name, fail)
        self.collect()
        delattr(self.zapfs.store, name)
        self.zapfs.gc = self.zapfs.new_collector(self.zapfs.sources)

    def toggle_pause(self):
        self.is_paused = not self.is_paused and self.random.random() < 0.5
        self.zapfs.gc.pause("test") if self.is_paused else self.zapfs.gc.resume()

    def collect_as_release_0_4_0(self):
        """It takes the marker for an ended hold."""
        self.zapfs.store.deletions_release_step(BLOB_QUEUE, 0, 256)

    def step(self):
        steps = [self.upload, self.delete, self.collect, self.crash, self.toggle_pause, self.collect_as_release_0_4_0]
        self.random.choices(steps, [5, 3, 6, 2, 1, 1])[0]()


@pytest.mark.parametrize("seed", range(8))
def test_exactly_the_fragments_of_live_objects_remain(tmp_path, seed):
    with placed(COLD, 8) as env, closing((world := World(tmp_path, env, seed)).zapfs) as zapfs:
        for _ in range(STEPS):
            world.step()
        env.start()
        zapfs.gc.resume()
        for _ in range(3):
            zapfs.later(400)
            zapfs.gc.run()
        assert world.deferred
        assert {key: zapfs.get(key) for key in world.bodies} == world.bodies
        assert world.fragments() == world.needed()
        assert len(world.needed()) == COLD.width * len(set(world.bodies.values()))
        assert (zapfs.store.gc_counts().blobs_waiting, device_backlogs(zapfs.store)) == (0, [])
