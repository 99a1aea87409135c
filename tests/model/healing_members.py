"""The nodes of healing's model: their processes, what they know and of when, and how they reach devices.

Knows how a node's process is put together. Nothing here is drawn at random but who runs in between.
"""

import gevent

from app.adapters.storage.codecs import codec_for
from app.core.placement.cluster_map import NodeHealth, fragment_id
from app.ports.storage import BlobName
from app.services.context import ClockAndIds
from app.services.healing.redundancy import ClusterDeps, DataDeps, TimeDeps
from app.services.healing.scheduler import HealingDefaults, HealingScheduler

CONFIRMED_S = 10


class Killed(BaseException):
    """A process dies in the middle of a call."""


class Inline:
    """An Offload that computes at once."""

    def call(self, function, *args):
        return function(*args)


class Memo:
    """A Cursor in memory that outlives its node's process."""

    def __init__(self):
        self.document = b""

    def load(self):
        return self.document

    def store(self, document):
        self.document = document


class Reports:
    """An Intake."""

    def __init__(self):
        self.blobs = []
        self.discarded = []

    def take_discarded(self):
        taken, self.discarded = self.discarded, []
        return taken

    def take(self, limit):
        taken, self.blobs = self.blobs[:limit], self.blobs[limit:]
        return taken


class Member:
    """A node: what it knows (perhaps of a while ago), whether it is up, and its process."""

    def __init__(self, world, node_id):
        self.world = world
        self.node_id = node_id
        self.up = True
        self.cut_off = False  # from the managers
        self.reported_s = 0.0
        self.off_ms = 0  # how wrong its date is set
        self.placement = world.truth
        self.health = {}
        self.documents = Memo(), Memo(), Memo()
        self.suspects = Reports()
        self.start()

    def start(self, is_garbage=None):
        world = self.world
        self.healing = HealingScheduler(
            ClusterDeps(
                lambda: self.placement,
                lambda: frozenset(n for n, d in world.truth.devices.items() if d.node_id == self.node_id),
                lambda: self.health,
                lambda: world.now_s - self.reported_s <= CONFIRMED_S,
                lambda command: world.submit(self, command),
                self.suspects,
            ),
            DataDeps(lambda number: world.reach(self, number), codec_for, Inline(), *self.documents, is_garbage),
            TimeDeps(
                ClockAndIds(lambda: world.now_ms() + self.off_ms, world.fresh_id), lambda: world.now_s, world.pause
            ),
            HealingDefaults(bytes_per_s=0, scrub_days=30),
        )

    def hear(self):
        if self.up and not self.cut_off:
            self.placement, self.reported_s = self.world.truth, self.world.now_s
            self.health = {
                node_id: NodeHealth(
                    node_id, member.up and not member.cut_off, self.world.now_ms(), self.world.report(node_id)
                )
                for node_id, member in self.world.members.items()
            }


class Blob:
    """What was promised of a blob."""

    def __init__(self, name, profile, chunk, epoch):
        self.name = name
        self.profile = profile
        self.chunk = chunk
        self.fragments = [chunk] * profile.width
        if profile.erasure:
            self.fragments = [bytes(each) for each in codec_for(profile.data, profile.parity).encode(chunk)]
        self.epoch = epoch

    def named(self, index):
        """The name fragment `index` is stored under."""
        return BlobName(fragment_id(self.name.blob_id, index), self.name.chunk_id, self.name.ref_id)


class KilledTurn(Exception):
    """Killed, as it looks from the greenlet that waited for the one it happened in."""


class Reached:
    """A device as one node reaches it: calls are that node's, and others may run before each."""

    def __init__(self, world, member, device):
        self._world, self._member, self._device = world, member, device
        self.device_id = device.device_id

    def __getattr__(self, name):
        method = getattr(self._device, name)

        def call(*args):
            if self._world.random.random() < 0.1:
                gevent.sleep(0)
            self._world.calling = self._member
            try:
                return method(*args)
            except Killed as killed:
                raise KilledTurn from killed
            finally:
                self._world.calling = None

        return call
