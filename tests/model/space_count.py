"""Counts the fragments that the disks of a SpaceWorld hold, and compares what the operator is told with that count.

Nothing here is shared with the code that makes those statements.
"""

from itertools import combinations

from app.core.placement.cluster_map import IN, STANDARD, blob_id_of, fragment_index
from app.services.cluster.machines.status import MachineStatus
from app.services.cluster.machines.view import MachinesView
from app.services.cluster.stop_check import StopCheck
from app.services.healing.redundancy import is_write_in_progress
from tests.model.healing_margins import check_at_least, failures_survived, survived_at_home, weaker

OVERSTATEMENT_MAX = 1.05


def holdings(world, without=()):
    """For the objects that are readable now, each distinct pair of a profile and (fragment index, device) places."""
    places = {}
    for number, device in world.devices.items():
        for fragment in device.held_by_id if world.counts(device) and world.answers(number) else ():
            places.setdefault(blob_id_of(fragment), set()).add((fragment_index(fragment), number))
    blobs = ((blob_id, blob) for blob_id, blob in world.live.items() if blob_id not in without)
    found = {(blob.profile, frozenset(places.get(blob_id, ()))) for blob_id, blob in blobs}
    return {(profile, each) for profile, each in found if _is_readable(profile, each)}, len(found)


def _is_readable(profile, places, without=()):
    return len({index for index, number in places if number not in without}) >= profile.needed


def needs_hosts(world, held, hosts):
    """Whether an object would become unreadable without these machines."""
    lost = {number for number, device in world.truth.devices.items() if device.node_id in hosts}
    return not all(_is_readable(profile, places, lost) for profile, places in held)


class DeletionCheck:
    """In place of healing_margins.Floors: no deletion makes a blob weaker than both it and its homes were."""

    def __init__(self, world):
        self._world = world
        self.checked = 0

    def follow(self, *, may_rise):
        """Every node has the newest epoch, so each deletion is judged by itself."""

    def check_deletion(self, number, fragment):
        world, blob = self._world, self._world.live[blob_id_of(fragment)]
        names = [(index, blob.named(index).blob_id) for index in range(blob.profile.width)]
        devices = [one for one in world.devices.values() if world.counts(one) and world.answers(one.number)]
        places = {(index, one.number) for one in devices for index, name in names if name in one.held_by_id}
        remaining = places - {(fragment_index(fragment), number)}
        before, after = (failures_survived(world.truth, blob.profile, each) for each in (places, remaining))
        aim = survived_at_home(world.truth, blob.profile, world.truth.homes(fragment))
        check_at_least(after, weaker(before, aim), f"after a deletion on device {number}, a blob")
        assert _is_readable(blob.profile, remaining) or not _is_readable(blob.profile, places)
        self.checked += 1


class _WorkingServices(MachinesView):
    """The managers, the database and the gateways are no reason against the failure of a machine."""

    def is_manager_up(self, machine):
        return True

    is_gateway_ready = is_synced = is_manager_up


def stop_obstacles(world, *hosts):
    health = world.health()
    return StopCheck(world.state, health, {}, {name for name, node in health.items() if node.up}).obstacles(hosts)


def _unchecked_reports(world):
    """New blobs that still wait in a repair queue. The model fills all disks within one run of those queues, and the
    manual allows the status this delay. `ok-to-stop` gets no such allowance."""
    waiting = (blob_id for member in world.members.values() for blob_id in member.suspects.blobs)
    return {blob_id for blob_id in waiting if is_write_in_progress(blob_id, world.now_ms())}


def check_what_may_fail(world):
    """The status, `node list` and `ok-to-stop`."""
    held, kinds = holdings(world)
    shown, zones = world.status.redundancy(), 0 if world.is_server else world.status.zones()["may_fail"]["data_reads"]
    claimed = shown["data_hosts_may_fail"], shown["devices_may_fail"], zones or 0
    assert len(held) == kinds or not any(claimed), f"objects are unreadable, but {claimed} may fail"
    unchecked = _unchecked_reports(world)
    for profile, places in holdings(world, unchecked)[0] if unchecked else held:
        check_at_least(failures_survived(world.truth, profile, places), claimed, "contrary to the status, a blob")
    running = [] if world.is_server else [name for name in world.truth.nodes if world.members[name].up]
    pairs = list(combinations(running, 2))
    for hosts in (*combinations(running, 1), *world.random.sample(pairs, min(3, len(pairs)))):
        assert not needs_hosts(world, held, hosts) or stop_obstacles(world, *hosts), f"ok-to-stop allows {hosts}"
    if world.state.roster.revision:
        view = _WorkingServices(world.state, world.health(), {})
        listed = MachineStatus(lambda: view, world.status, world.now_ms).summary()["machines"]
        for name in running if listed["highly_available"] or listed["must_not_fail"] else ():
            assert name in listed["must_not_fail"] or not needs_hosts(world, held, [name]), listed["summary"]


def check_uploads(world):
    """They work wherever the status says so."""
    if world.status.verdict().writable:
        assert world.uploadable(1), "an upload is refused, but the status says `writable`"


def check_free_space(world, claimed, source):
    """The `claimed` bytes can be uploaded, but for the tolerance and one object."""
    objects = int(world.objects_in(claimed) / OVERSTATEMENT_MAX) - 1
    accepted = world.uploadable(objects)
    assert accepted >= objects, f"{source} has room for {world.objects_in(claimed):.0f} objects, but {accepted} fit"


def check_usable(world):
    """During a move, the status gives the space that remains after it."""
    if not world.truth.pending and world.status.verdict().writable:
        check_free_space(world, world.status.capacity()["bytes_usable_free"], "`usable`")


def is_whole(world):
    """Whether every device in service works, and there are enough of them to store an object."""
    inside = [number for number, device in world.truth.devices.items() if device.state == IN]
    return all(map(world.answers, inside)) and len(inside) >= world.truth.profile_for(STANDARD).quorum
