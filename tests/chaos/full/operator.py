"""An operator who takes the steps that the status prints, with the commands as they are printed, and no others."""

import re
import shlex

from app.core.health import codes
from app.core.health.steps import StepKind
from app.core.health.verdict import Verdict

_PURCHASES = (StepKind.ADD_DISK, StepKind.REPLACE_SMALL_DISK)
_PURCHASES_MAX = 4  # steps; more would mean that they do not help
_POLLS_MIN = 4  # in which a step is printed before it is taken, since the status is a few seconds old


class Operator:
    """Adds disks only once `may_buy` is set. `warnings`: what the commands printed before their changes."""

    def __init__(self, installation, new_disk_mib: int, say) -> None:
        self._installation, self._new_disk_mib, self._say = installation, new_disk_mib, say
        self._printed = {}
        self.may_buy = False
        self.taken: list[StepKind] = []
        self.warnings: list[str] = []

    def consider(self, status) -> None:
        """Take the first step that is possible, beginning with those of the causes."""
        problems = {(one.code, one.subject) for one in Verdict.from_json(status["health"]).problems}
        conditions = [one for one in status["health"]["conditions"] if (one["code"], one["subject"]) in problems]
        if self.may_buy and [one["code"] for one in conditions] == [codes.CHECKPOINT_FAILED.code]:  # for lack of space
            self._run(self._installation.hosts[0], _commands({"text": conditions[0]["remedy"]})[0])
        conditions.sort(key=lambda one: one["is_consequence"])
        steps = [step | {"text": step["text"] or one["remedy"]} for one in conditions for step in one["steps"]]
        self._printed = {_name(step): self._printed.get(_name(step), 0) + 1 for step in steps}
        for step in steps:
            if self._printed[_name(step)] >= _POLLS_MIN and self._take(StepKind(step["step"]), step):
                self._say(f"took the step: {step['text']}")
                self.taken.append(StepKind(step["step"]))
                self._printed = {}
                return

    def _take(self, kind: StepKind, step) -> bool:
        if kind in _PURCHASES and self.may_buy:
            assert sum(one in _PURCHASES for one in self.taken) < _PURCHASES_MAX, f"the steps do not end: {step}"
            return self._add_disks(step) if kind is StepKind.ADD_DISK else self._replace_small(step)
        actions = {
            StepKind.START_HOST: self._start,
            StepKind.REPAIR_DISK: self._connect,
            StepKind.REPLACE_DISK: self._replace,
        }
        return kind in actions and actions[kind](step)

    def _start(self, step) -> bool:
        stopped = [host for host in step["hosts"] if not self._installation.is_running(host)]
        for host in stopped:
            self._installation.machines[host].boot()
        return bool(stopped)

    def _connect(self, step) -> bool:
        loose = [disk for disk in self._disks(step) if not disk.is_connected and not disk.is_destroyed]
        for disk in loose:
            disk.connect()
        return bool(loose)

    def _replace(self, step) -> bool:
        destroyed = [disk for disk in self._disks(step) if disk.is_destroyed and _commands(step)]
        for disk in destroyed:
            disk.renew()
            self._run(disk.host, _commands(step)[0], disk)
        return bool(destroyed)

    def _add_disks(self, step) -> bool:
        """Two for each host: one would leave no room for its own rebuild, and the step would be printed again."""
        for host in step["hosts"] or self._installation.hosts:
            self._run(host, _commands(step)[0], *(self._installation.mount(host, self._new_disk_mib) for _ in range(2)))
        return True

    def _replace_small(self, step) -> bool:
        add, remove = _commands(step)
        small = self._disks(step)
        for disk in small:
            self._run(disk.host, add, self._installation.mount(disk.host, self._new_disk_mib))
        for disk in small if "PATH" in remove else small[:1]:
            self._run(disk.host, remove, disk)
        return True

    def _disks(self, step):
        return [disk for disk, row in self._installation.devices().items() if row["number"] in step["devices"]]

    def _run(self, host, command, *disks) -> None:
        paths = [str(disk.path) for disk in disks]
        words = [word for one in command for word in (paths if one in ("PATH", "DIRECTORY") else [one])]
        done = self._installation.run(host, *words)
        assert done.returncode == 0, f"the printed command {words} failed: {done.stdout}{done.stderr}"
        self.warnings += done.stderr.splitlines()


def _name(step):
    return step["step"], *step["hosts"], *step["devices"]


def _commands(step):
    return [shlex.split(command) for command in re.findall(r"`zapfs ([^`]+)`", step["text"])]
