"""An operator who does what the status of a SpaceWorld prints, and nothing else."""

from functools import partial

from app.core.errors import CommandRefused
from app.core.health import codes
from app.core.health.causes import explain
from app.core.health.conditions import steps_of
from app.core.health.steps import StepKind
from app.services.cluster.changes import DeviceSelection
from tests.model import space_count
from tests.model.healing import problems

STEPS_MAX = 40


def restore_health(world, say):
    """Take the first step that is possible, wait until the background work has ended, and look again."""
    has_waited = False
    for _ in range(STEPS_MAX):
        world.settle(is_patient=has_waited)
        space_count.check_what_may_fail(world)
        space_count.check_uploads(world)
        verdict = world.status.verdict()
        steps = [step for found in explain(verdict.problems) for step in steps_of(found.condition)]
        if not steps:
            break
        refusals = []
        taken = next((step for step in steps if _is_taken(world, step, refusals)), None)
        assert taken or not has_waited, f"no step helps: {[str(step.step) for step in steps]} {refusals}"
        has_waited = not taken
        say(taken.text if taken else "wait")
    else:
        raise AssertionError(f"the steps do not end: {steps[0].text}")
    remaining = [one for one in verdict.problems if one.code != codes.ZONE_TOLERANCE_LOW.code]  # the seed chose
    assert not [one for one in remaining if not _needs_conversion(one)], f"no step is given for {remaining}"
    assert verdict.writable
    world.collect_orphans()
    world.wait(600)
    world.settle()
    assert not problems(world), problems(world)[:3]
    space_count.check_usable(world)


def _needs_conversion(condition):
    """Of objects that were written with fewer machines. healing_rewrites.py checks conversions."""
    return condition.code == codes.LAYOUT_DEGRADED.code and condition.subject and "written with" in condition.message


def _is_taken(world, step, refusals):
    try:
        return step.step in _ACTIONS and _ACTIONS[step.step](world, step) is not False
    except CommandRefused as refusal:
        refusals.append(str(refusal))
        return False


def _start_hosts(world, step):
    for name in step.hosts:
        world.members[name].up = True


def _remount(world, step):
    mendable = (world.offline - world.dead).intersection(step.devices)
    world.offline -= mendable
    return bool(mendable)


def _size(world, number):
    return world.devices[number].size


def _largest(world):
    """The size of a disk that is bought for more space."""
    return max(_size(world, number) for number in world.devices)


def _replace(world, step):
    """If that is refused because objects may depend on the disk, `zapfs fsck` decides, as the status advises."""
    old = step.devices[0]
    if world.is_server:
        path = world.disks.mount(_size(world, old), world.disks.path_of(old))
        replace = partial(world.server_changes().replace, path)
    else:
        new = world.attach(world.truth.devices[old].node_id, _size(world, old))
        world.beat()

        def replace(lost):
            world.cluster_changes().replace(DeviceSelection((old,), lost=lost), (new,))

    try:
        replace(lost=False)
    except CommandRefused as refusal:
        if "--lost" not in str(refusal) or not world.may_lose([n for n in world.devices if not world.answers(n)]):
            raise
        replace(lost=True)


def _give_up(world, step):
    if world.is_server:
        world.server_changes().remove(world.disks.path_of(step.devices[0]), lost=True)
    else:
        world.cluster_changes().remove(DeviceSelection(step.devices))


def _add(world, hosts, size):
    if world.is_server:
        world.server_changes().add([world.disks.mount(size)])
    else:
        new = tuple(world.attach(name, size) for name in hosts)
        world.beat()
        world.cluster_changes().add(DeviceSelection(new))
    world.beat()


def _replace_small(world, step):
    small = step.devices[0]
    _add(world, [world.truth.devices[small].node_id], max(_largest(world), 2 * _size(world, small)))
    if world.is_server:
        world.server_changes().remove(world.disks.path_of(small))
    else:
        world.cluster_changes().drain(DeviceSelection((small,)))


def _add_machine(world, step):
    new = world.join([_largest(world)] * max(len(world.inside(name)) for name in world.members))
    world.beat()
    world.cluster_changes().add(DeviceSelection(tuple(new)))


_ACTIONS = {
    StepKind.START_HOST: _start_hosts,
    StepKind.REPAIR_DISK: _remount,
    StepKind.REPLACE_DISK: _replace,
    StepKind.GIVE_UP_DISK: _give_up,
    StepKind.ADD_DISK: lambda world, step: _add(world, step.hosts or list(world.truth.nodes), _largest(world)),
    StepKind.USE_NEW_DISKS: lambda world, step: world.cluster_changes().add(DeviceSelection(waiting=True)),
    StepKind.REPLACE_SMALL_DISK: _replace_small,
    StepKind.CANCEL_CHANGE: lambda world, step: world.cluster_changes().cancel(),
    StepKind.CHANGE_LAYOUT: _add_machine,
}
