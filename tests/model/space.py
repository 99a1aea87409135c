"""Full, unequal and degraded installations, from seeds: whatever the operator is told must be true.

python -m tests.model.space [--seeds 2000] [--first 0] [--verbose]
"""

import argparse
import gc
import sys
from collections import Counter
from contextlib import suppress
from random import Random
from time import monotonic
from unittest.mock import patch

from app.core import limits
from app.core.errors import CommandRefused
from app.core.placement.cluster_map import STANDARD, blob_id_of, erasure_coded_profile, replicated_profile
from app.services.cluster.changes import DeviceSelection
from tests.model import space_count
from tests.model.healing_changes import PROFILES
from tests.model.space_operator import restore_health
from tests.model.space_world import NODES, OUT_AFTER_S, ROLES, SERVER, SpaceWorld, small_chunks

FRAGMENTS = 1500  # that all disks of a small installation hold
DISK_FRAGMENTS_MIN = 40
GROUPS = ((6, 16), (20, 32), (32, 64), (96, 256))  # up to so many disks; with fewer groups, their shares are uneven
EVENTS = 6


def installation(seed):
    """Most are small, as those of users are."""
    random = Random(seed)
    kind = random.choice((SERVER, SERVER, NODES, NODES, NODES, ROLES))
    machines = 1 if kind == SERVER else random.choice((1, 2, 3, 3, 3, 3, 3, 4, 4, 5, 6, 7, 8))
    disks = random.randint(1, 12) if kind == SERVER or random.random() < 0.1 else random.randint(1, 4)
    weights = random.choice(((1,), (2, 3), (1, 2, 2, 3), (1, 1, 2, 4)))
    counts = [disks if kind == SERVER or random.random() < 0.8 else random.randint(1, disks) for _ in range(machines)]
    hosts = [[random.choice(weights) for _ in range(count)] for count in counts]
    unit = max(FRAGMENTS // sum(map(sum, hosts)), DISK_FRAGMENTS_MIN // min(weights))
    fitting = [(data, parity) for data, parity in PROFILES if data + parity <= sum(counts)]
    profile = None
    if fitting and random.random() < (0.3 if kind == SERVER else 0.6):
        data, parity = random.choice(fitting)
        coded = erasure_coded_profile(0, STANDARD, data, parity)
        profile = coded if data > 1 else replicated_profile(0, STANDARD, 1 + parity)
    zones = 1 if kind == SERVER else random.choice((1, 1, 1, 2, 3, 8))
    groups = next(groups for disks, groups in GROUPS if sum(counts) <= disks)
    return kind, [[weight * unit for weight in host] for host in hosts], profile, zones, groups


class History:
    """What happens to one installation. `say` gets a line for each event."""

    def __init__(self, seed, say):
        plan = installation(seed)
        say(*plan)
        self.world, self.say = SpaceWorld(seed, *plan), say
        self.random, self.sizes = self.world.random, [size for host in plan[1] for size in host]

    def run(self):
        world, random = self.world, self.random
        self.fill(random.choice((0, 30, 60, 70, 80, 90, 95, 100, 100)))
        self.pass_time()
        events = {
            self.stop_machine: 0 if world.is_server else 4,
            self.unmount_disk: 2,
            self.break_disk: 2,
            self.come_back: 4,
            self.add: 2,
            self.give_up: 2,
            self.drain: 0.5,
            self.restart: 1.5,
            self.fill: 3,
            self.delete: 0.5,
        }
        for _ in range(EVENTS):
            event = random.choices(list(events), list(events.values()))[0]
            self.say(event.__name__)
            with suppress(CommandRefused):
                event()
            self.pass_time()
        restore_health(world, self.say)

    def pass_time(self):
        """From too little for any repair, to enough for all that follows `node_out_after_s`."""
        world = self.world
        world.wait(limits.HEARTBEAT_SECONDS_MAX + 1)
        space_count.check_what_may_fail(world)
        rounds = self.random.choice((0, 1, 3, 3))
        is_long = self.random.random() < 0.6
        accepts = world.uploadable(1)
        if is_long:
            world.wait(OUT_AFTER_S)
        for _ in range(rounds):
            with patch.object(limits, "HEAL_PAGES_MAX", self.random.choice((4, 64))):
                world.work()
            space_count.check_what_may_fail(world)
        if is_long and rounds > 1:
            world.settle()
            space_count.check_what_may_fail(world)
        self.say("  ", rounds, is_long, world.log, [one.code for one in world.status.verdict().problems])
        world.log.clear()
        assert world.uploadable(1) or not accepts, "background work has taken the last space for uploads"
        space_count.check_uploads(world)
        if self.random.random() < 0.25:
            space_count.check_usable(world)

    # clients

    def fill(self, percent=None):
        self.world.fill_to(self.random.choice((50, 80, 90, 100)) if percent is None else percent)
        self.world.work(1, ["repair_queue"])

    def delete(self):
        """A third of the objects. Garbage collection reaches disks that are down after their return."""
        world = self.world
        for blob_id in sorted(world.live)[::3]:
            del world.live[blob_id]
        for device in world.devices.values():
            device.held_by_id = {one: held for one, held in device.held_by_id.items() if blob_id_of(one) in world.live}

    # failures

    def _working(self):
        return [number for number in self.world.inside() if self.world.answers(number)]

    def stop_machine(self):
        running = sorted({self.world.truth.devices[number].node_id for number in self._working()})
        if len(running) > 1:
            member = self.world.members[self.random.choice(running)]
            member.up = False
            member.start()

    def unmount_disk(self):
        if len(working := self._working()) > 1:
            self.world.offline.add(self.random.choice(working))

    def break_disk(self):
        """For good, but never beyond what the objects survive."""
        world, working = self.world, self._working()
        if len(working) > 1 and world.may_lose([number := self.random.choice(working)]):
            world.devices[number].held_by_id.clear()
            world.dead.add(number)

    def come_back(self):
        self.world.offline.clear()
        for member in self.world.members.values():
            member.up = True

    # the operator

    def restart(self):
        """Each machine that `ok-to-stop` allows, with uploads in between."""
        world = self.world
        for name in [] if world.is_server else list(world.truth.nodes):
            member = world.members[name]
            if member.up and not space_count.stop_obstacles(world, name):
                member.up = False
                member.start()
                world.wait(limits.HEARTBEAT_SECONDS_MAX + 1)
                world.upload(4)
                member.up = True
                world.work(2, ["repair_queue", "compare"])
                space_count.check_what_may_fail(world)
        world.start_manager()

    def _change(self, of_server, of_cluster):
        """A dry run, then the change. Its prediction is checked if nothing else happens until the data has moved."""
        world = self.world
        world.beat()
        if world.is_server:
            predicted = world.rehearsal().disks(world.disks, of_server)
            of_server(world.server_changes())
        else:
            predicted = world.rehearsal().devices(of_cluster)
            of_cluster(world.cluster_changes())
        if space_count.is_whole(world) and self.random.random() < 0.6:
            world.settle()
            space_count.check_free_space(world, predicted["space"]["bytes_usable_free_after"], "the dry run")

    def add(self):
        """A disk, a disk in each machine, or a machine."""
        world, random = self.world, self.random
        size = random.choice(self.sizes) * random.choice((1, 1, 2))
        hosts = [name for name in world.truth.nodes if world.members[name].up]
        if world.is_server:
            path = world.disks.mount(size)
            return self._change(lambda changes: changes.add([path]), None)
        if random.random() < 0.3:
            new = world.join([size] * random.randint(1, 4))
        else:
            new = [world.attach(name, size) for name in random.choice((hosts, [random.choice(hosts)]))]
        return self._change(None, lambda changes: changes.add(DeviceSelection(tuple(new))))

    def give_up(self):
        """A disk that has failed, without a replacement."""
        world = self.world
        if (dead := world.dead.intersection(world.inside())) and (not world.is_server or world.may_lose(world.offline)):
            number = min(dead)
            path = world.disks.path_of(number) if world.is_server else ""
            self._change(lambda one: one.remove(path, lost=True), lambda one: one.remove(DeviceSelection((number,))))

    def drain(self):
        world = self.world
        if len(working := self._working()) > 2:
            number = self.random.choice(working)
            path = world.disks.path_of(number) if world.is_server else ""
            self._change(lambda one: one.remove(path), lambda one: one.drain(DeviceSelection((number,))))


def run(seed, say=lambda *words: None):
    """Raises AssertionError where a promise is broken."""
    bulk_min = 1 if seed % 2 else limits.BULK_FRAGMENTS_MIN  # half of the histories heal in disk order
    with small_chunks(), patch.multiple(limits, BULK_FRAGMENTS_MIN=bulk_min, BULK_PAGE_NAMES=64):
        history = History(seed, say)
        history.run()
    return history.world


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=2000)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--verbose", action="store_true", help="print each event")
    options = parser.parse_args()
    gc.freeze()
    gc.set_threshold(50_000)  # fewer collections, because the model keeps many small objects
    begun, failed, counts = monotonic(), 0, Counter()
    for seed in range(options.first, options.first + options.seeds):
        try:
            world = run(seed, *[print] * options.verbose)
            counts.update(deletions=world.floors.checked)
        except Exception as error:  # noqa: BLE001 -- each seed is reported
            failed += 1
            print(f"seed {seed}: {error!r}", flush=True)
    print(f"{options.seeds} seeds, {failed} failed, {dict(counts)}, {monotonic() - begun:.0f} s")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
