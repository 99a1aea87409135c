"""Every step that next_steps.py can choose, and its text for each kind of installation. The names are public."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum, auto
from typing import Final

from app.core.foreign_text import shell_word
from app.core.health.facts import DiskFacts, InstallationKind

_NAMES_MAX: Final = 4  # in one text; the conditions of the disks and hosts name the others


class StepKind(StrEnum):
    """An operator's action."""

    START_HOST = auto()
    READ_LOG = auto()
    REPLACE_HOST = auto()
    REPLACE_LOST_HOST = auto()
    GIVE_UP_HOST = auto()
    REPAIR_DISK = auto()
    REPLACE_DISK = auto()
    GIVE_UP_DISK = auto()
    CHECK_DISK = auto()
    ADD_DISK = auto()
    USE_NEW_DISKS = auto()
    REPLACE_SMALL_DISK = auto()
    FREE_SPACE = auto()
    KEEP_SPARE_DISK = auto()
    CANCEL_CHANGE = auto()
    RESUME_REPAIR = auto()
    RESUME_REBALANCE = auto()
    CHANGE_LAYOUT = auto()
    KEEP_RUNNING = auto()
    LIST_LOSSES = auto()
    RESTORE_OBJECTS = auto()
    DELETE_DAMAGED = auto()
    RUN_FSCK = auto()
    AWAIT_RESTART = auto()
    AWAIT_JOIN = auto()
    AWAIT_MOVE = auto()
    AWAIT_REPAIR = auto()
    AWAIT_COMPARISON = auto()
    AWAIT_CENSUS = auto()
    AWAIT_HEARTBEATS = auto()
    AWAIT_DATABASE = auto()
    CHECK_MEMBER = auto()
    START_VOTERS = auto()
    MOUNT_DATABASE_DISK = auto()
    CONTINUE_WITHOUT = auto()
    CONTINUE_ALONE = auto()
    READ_RECOVERY = auto()


@dataclass(frozen=True, slots=True)
class NextStep:
    """A step with its targets. `hosts`: machine names under `zapfs node`, otherwise node IDs. `devices`: numbers."""

    step: StepKind
    text: str
    hosts: tuple[str, ...] = ()
    devices: tuple[int, ...] = ()


_ONE_DISK, _SERVER, _NODES, _ROLES = InstallationKind
_NEW_DEVICE: Final = "to the setting `devices` of {hosts}, restart the file host, and run"
_GIVE_UP: Final = "if {it} failed permanently and {is} not to be replaced, "
_REMOVE_DEVICES: Final = _GIVE_UP + "run `zapfs admin cluster remove-devices {numbers}`"
_DELETE_DAMAGED: Final = (
    "delete the object versions that `zapfs admin loss list` shows (also with --acknowledged) and wait for garbage "
    "collection, or give up the draining disk with "
)
_TEXTS: Final[Mapping[StepKind, str | Mapping[InstallationKind, str]]] = {
    StepKind.START_HOST: {
        _NODES: "start {machines} if {it_is} off, and otherwise run `journalctl -u zapfs-node` there. Do not stop "
        "another machine",
        _ROLES: "start the host{s} {hosts}, or repair the network to {them}",
    },
    StepKind.READ_LOG: {_NODES: "run `journalctl -u zapfs-node` on {hosts} for the cause. Do not stop another machine"},
    StepKind.REPLACE_HOST: {
        _NODES: "if {it_is} lost, replace {them} with `zapfs node token --replace {host}`",
        _ROLES: "if {it} failed permanently, replace {them}: start a new file host, and run "
        "`zapfs admin cluster replace-devices {host} --by NUMBER`",
    },
    StepKind.REPLACE_LOST_HOST: {
        _NODES: "run `zapfs node token --replace {host}`, and join a new machine with it to replace {hosts}"
    },
    StepKind.GIVE_UP_HOST: {_ROLES: "without a replacement, run `zapfs admin cluster remove-devices {host}`"},
    StepKind.REPAIR_DISK: "bring {disks} back online: check {its} mount, {its} cable and `smartctl -a`",
    StepKind.REPLACE_DISK: {
        _ONE_DISK: "if it has failed, restore a backup on a new disk; see docs/reference/recovery.md",
        _SERVER: "if {it} failed, replace {them}: mount an empty disk at the same path, and run "
        "`zapfs admin disk replace {path}`",
        _NODES: "if {it} failed, replace {them}: mount an empty disk at the same path, and run "
        "`zapfs node replace-disk PATH` as root on {hosts}",
        _ROLES: "if {it} failed, replace {them}: add a new disk "
        + _NEW_DEVICE
        + " `zapfs admin cluster replace-devices {numbers} --by NUMBER`",
    },
    StepKind.GIVE_UP_DISK: {
        _SERVER: _GIVE_UP + "preview the removal with `zapfs admin disk remove {path} --lost --dry-run`",
        _NODES: _REMOVE_DEVICES,
        _ROLES: _REMOVE_DEVICES,
    },
    StepKind.CHECK_DISK: "check {disks} with `smartctl -a`, because of errors such as damaged data or a disconnection",
    StepKind.ADD_DISK: {
        _ONE_DISK: "enlarge the disk, or add disks as docs/reference/disks.md describes",
        _SERVER: "add disks with `zapfs admin disk add DIRECTORY`",
        _NODES: "add disks: run `zapfs node add-disk PATH` as root on {hosts}",
        _ROLES: "add disks " + _NEW_DEVICE + " `zapfs admin cluster add-devices --waiting`",
    },
    StepKind.USE_NEW_DISKS: "run `zapfs admin cluster add-devices --waiting`",
    StepKind.REPLACE_SMALL_DISK: {
        _SERVER: "replace {disks} with a larger disk: run `zapfs admin disk add DIRECTORY`, then "
        "`zapfs admin disk remove {path}`",
        _NODES: "replace {disks} with a larger disk: run `zapfs node add-disk PATH` as root on {hosts}, then "
        "`zapfs admin cluster drain-devices {numbers}`",
        _ROLES: "replace {disks} with a larger disk: add that "
        + _NEW_DEVICE
        + " `zapfs admin cluster replace-devices {numbers} --by NUMBER`",
    },
    StepKind.FREE_SPACE: "to free space instead, delete objects or other files; `zapfs admin gc status` shows whether "
    "deleted data is waiting or held",
    StepKind.KEEP_SPARE_DISK: "if you keep a spare disk instead, silence this warning",
    StepKind.CANCEL_CHANGE: "run `zapfs admin cluster cancel-change`, unless you can make room",
    StepKind.RESUME_REPAIR: "run `zapfs admin cluster repair --resume`",
    StepKind.RESUME_REBALANCE: "run `zapfs admin cluster rebalance --resume`",
    StepKind.CHANGE_LAYOUT: {
        _NODES: "add machines with `zapfs node token`, add disks with `zapfs node add-disk PATH`, or choose another "
        "profile with `zapfs admin cluster profile CLASS REDUNDANCY`",
        _ROLES: "add devices or file hosts, or choose another profile with "
        "`zapfs admin cluster profile CLASS REDUNDANCY`",
    },
    StepKind.KEEP_RUNNING: "do not stop a working disk or host",
    StepKind.LIST_LOSSES: "`zapfs admin loss list` shows the objects that remain unreadable",
    StepKind.RESTORE_OBJECTS: "run `zapfs backup restore --repair`, or delete the objects that `zapfs admin loss list` "
    "shows. To accept the loss, run `zapfs admin loss acknowledge --reason TEXT --all`",
    StepKind.DELETE_DAMAGED: {
        _SERVER: _DELETE_DAMAGED + "`zapfs admin disk remove PATH --lost`",
        _NODES: _DELETE_DAMAGED + "`zapfs admin cluster remove-devices NUMBER --lost`",
        _ROLES: _DELETE_DAMAGED + "`zapfs admin cluster remove-devices NUMBER --lost`",
    },
    StepKind.RUN_FSCK: "before you give up or erase a missing disk, run `zapfs fsck`, which lists the "
    "unreadable objects",
    StepKind.AWAIT_RESTART: {
        _NODES: "wait for the restart of {hosts}, and do not stop another machine; see `zapfs admin node list`"
    },
    StepKind.AWAIT_JOIN: {
        _NODES: "wait until {hosts} {has} joined; `journalctl -u zapfs-node` there shows the progress"
    },
    StepKind.AWAIT_MOVE: "wait, and do not stop a disk or host until the data has moved; `zapfs admin status` "
    "shows the progress",
    StepKind.AWAIT_REPAIR: "wait, and do not stop a disk or host until the repair has finished; `zapfs admin status` "
    "shows the progress",
    StepKind.AWAIT_COMPARISON: "wait; `zapfs admin status` shows the progress",
    StepKind.AWAIT_CENSUS: "wait; if it does not advance, see `zapfs admin work`",
    StepKind.AWAIT_HEARTBEATS: "wait for the next heartbeats",
    StepKind.AWAIT_DATABASE: {
        _NODES: "wait for the members of the database to start; `zapfs database members` shows what each one waits for"
    },
    StepKind.CHECK_MEMBER: {
        _NODES: "run `zapfs database members`, which shows whether {hosts} is catching up. Do not stop a machine"
    },
    StepKind.START_VOTERS: {_NODES: "start {machines}"},
    StepKind.MOUNT_DATABASE_DISK: {_NODES: "mount or repair the database disk of {machines}"},
    StepKind.CONTINUE_WITHOUT: {
        _NODES: "if that is impossible, make sure that no missing machine is merely unreachable, then run "
        "`zapfs database continue-without {words} --yes` on {hosts}. That gives up any writes that no remaining member "
        "has"
    },
    StepKind.CONTINUE_ALONE: {
        _NODES: "if that is impossible, make sure that they will never start again, then run "
        "`zapfs node continue-alone` as root on {hosts}. That gives up any writes that only they had"
    },
    StepKind.READ_RECOVERY: {
        _NODES: 'for a permanent loss, see "Most machines are down" in docs/reference/recovery.md'
    },
}


def describe(
    step: StepKind,
    kind: InstallationKind,
    hosts: Sequence[str] = (),
    disks: Sequence[DiskFacts] = (),
    words: Sequence[str] = (),
) -> NextStep:
    """Put a step into words. `words`: further arguments of its command. Raises KeyError if `kind` has no such step."""
    template = _TEXTS[step]
    hosts = tuple(dict.fromkeys(hosts or (disk.host for disk in disks if disk.host)))
    is_one = len(disks or hosts) <= 1
    grammar = ("", "it has", "it is", "its", "it", "is", "has")
    plural = ("s", "they have", "they are", "each one's", "them", "are", "have")
    values = dict(zip(("s", "it", "it_is", "its", "them", "is", "has"), grammar if is_one else plural, strict=True))
    values |= {
        "hosts": _listed(hosts) or "each host",
        "machines": f"the machine{values['s']} {_listed(hosts)}",
        "host": shell_word(hosts[0]) if len(hosts) == 1 else "NAME",
        "disks": f"disk{values['s']} {_listed([disk.name for disk in disks])}",
        "path": shell_word(disks[0].name) if len(disks) == 1 else "PATH",
        "numbers": " ".join(str(disk.number) for disk in disks),
        "words": " ".join(words),
    }
    text = (template if isinstance(template, str) else template[kind]).format_map(values)
    return NextStep(step, text, hosts, tuple(disk.number for disk in disks))


def text_of(steps: Iterable[NextStep]) -> str:
    """The steps as sentences, in the form of a remedy: it begins in lower case, and has no final period."""
    texts = [step.text for step in steps if step.text]
    return ". ".join([*texts[:1], *(text[0].upper() + text[1:] for text in texts[1:])])


def _listed(names: Sequence[str]) -> str:
    if len(names) > _NAMES_MAX:
        names = [*names[: _NAMES_MAX - 1], f"{len(names) - _NAMES_MAX + 1} more"]
    return " and ".join(filter(None, [", ".join(names[:-1]), *names[-1:]]))
