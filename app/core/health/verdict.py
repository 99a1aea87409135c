"""Derives the verdict from conditions. Every view of health renders a Verdict, and decides nothing itself."""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final

from app.core.health.causes import explain
from app.core.health.codes import CENSUS_INCOMPLETE, CHECK_FAILED, KINDS, NO_LEADER
from app.core.health.conditions import (
    CRITICAL,
    INFO,
    READINESS,
    READS,
    SEVERITIES,
    UNKNOWN,
    WARNING,
    WRITES,
    AdvisedCondition,
    Blocks,
    Condition,
    ConditionKind,
    steps_of,
)
from app.core.health.steps import NextStep, StepKind

HEALTHY: Final = "healthy"
STATES: Final = (*SEVERITIES[:-1], HEALTHY)
HEALTH_HEADER: Final = "X-Zapfs-Health"
DEVICES: Final = "devices"
"""The component that checks whether reads and writes are possible."""
SHARDS: Final = "shards"
"""The component that checks the shards of the database."""
_PRECEDENCE: Final = (CRITICAL, WARNING, UNKNOWN)
"""A verdict can be unknown for days, and must not hide a fault that is known."""
_RANKS: Final = {code: rank for rank, code in enumerate(KINDS)}


@dataclass(frozen=True, slots=True)
class Verdict:
    """The health of a node or cluster. `state` is one of STATES, and `conditions` is in the order of SEVERITIES."""

    state: str
    ready: bool
    readable: bool
    writable: bool
    conditions: tuple[Condition, ...]

    @property
    def codes(self) -> list[str]:
        """The code of each kind of condition, once."""
        return list(dict.fromkeys(each.code for each in self.conditions))

    @property
    def problems(self) -> list[Condition]:
        """The conditions that need an operator's attention."""
        return [each for each in self.conditions if each.severity != INFO and not kind_of(each).is_routine]

    @property
    def unready(self) -> str:
        """Why the node cannot serve; "" if it can."""
        return next(map(line_of, self._obstacles), "")

    @property
    def public_text(self) -> str:
        """For callers without credentials: why the node cannot serve, or else "ready" and the problems."""
        if not self.ready:
            return _public_line(self._obstacles[0])
        return "; ".join(["ready", *dict.fromkeys(map(_public_line, self.problems))])

    @property
    def _obstacles(self) -> list[Condition]:
        return [each for each in self.conditions if READINESS in kind_of(each).blocks]

    @property
    def warnings(self) -> list[str]:
        """The status field `warnings`: the problems that no other field reports."""
        return [line_of(each) for each in self.problems if not (kind_of(each).has_field or each in self._obstacles)]

    @property
    def may_lack_writes(self) -> bool:
        """Whether objects may have been written that the remaining machines lack. Only a leader can find out."""
        return {NO_LEADER.code, CENSUS_INCOMPLETE.code} <= set(self.codes)

    def access(self, kind: Blocks) -> str:
        """Whether READS or WRITES work: yes, no or unknown. `readable` and `writable` cannot express the last."""
        if not (self.readable if kind is READS else self.writable):
            is_known = any(each.severity != UNKNOWN and kind in kind_of(each).blocks for each in self.conditions)
            return "no" if is_known else UNKNOWN
        return UNKNOWN if kind is READS and self.may_lack_writes else "yes"

    def as_json(self) -> dict[str, Any]:
        """The status field `health`."""
        effects = {one.condition for one in explain(self.conditions) if one.is_consequence}
        return {
            **{name: getattr(self, name) for name in ("state", "ready", "readable", "writable")},
            "reads": self.access(READS),
            "writes": self.access(WRITES),
            "conditions": [
                {**asdict(each), "steps": list(map(_step_json, steps_of(each))), "is_consequence": each in effects}
                for each in self.conditions
            ],
        }

    @classmethod
    def from_json(cls, health: Mapping[str, Any]) -> "Verdict":
        """Read the status field `health`, ignoring fields that a later release adds."""
        conditions = tuple(map(_read_condition, health["conditions"]))
        return cls(health["state"], health["ready"], health["readable"], health["writable"], conditions)


def _step_json(one: NextStep) -> dict[str, Any]:
    return {"step": one.step.value, "text": one.text, "hosts": list(one.hosts), "devices": list(one.devices)}


def _read_condition(given: Mapping[str, Any]) -> Condition:
    """Releases before 0.7.0 send no steps, and a later one may send unknown ones. The remedy then stands alone."""
    code, severity, subject, message, remedy = (given[field.name] for field in fields(Condition))
    listed = given.get("steps")
    if not listed or not {one["step"] for one in listed} <= set(StepKind):
        return Condition(code, severity, subject, message, remedy)
    steps = (NextStep(StepKind(one["step"]), one["text"], tuple(one["hosts"]), tuple(one["devices"])) for one in listed)
    return AdvisedCondition(code, severity, subject, message, remedy, tuple(steps))


def judge(conditions: Iterable[Condition]) -> Verdict:
    """Compute the verdict. A severity of a later release counts as unknown."""
    known = (each if each.severity in SEVERITIES else replace(each, severity=UNKNOWN) for each in conditions)
    ordered = sorted(
        dict.fromkeys(known), key=lambda one: (SEVERITIES.index(one.severity), _RANKS.get(one.code, len(_RANKS)))
    )
    severities = {each.severity for each in ordered}
    state = next((severity for severity in _PRECEDENCE if severity in severities), HEALTHY)
    blocked = Blocks.NOTHING
    for each in ordered:
        is_unchecked = each.code == CHECK_FAILED.code and each.subject in (DEVICES, SHARDS)
        blocked |= READS | WRITES if is_unchecked else kind_of(each).blocks
    return Verdict(state, READINESS not in blocked, READS not in blocked, WRITES not in blocked, tuple(ordered))


def kind_of(condition: Condition) -> ConditionKind:
    """Look up the kind of a condition. A node of a later release can send a code that is not known here."""
    code = condition.code
    return KINDS.get(code) or ConditionKind(code, condition.severity, code, condition.remedy)


def line_of(condition: Condition) -> str:
    """Format a condition as one line: its message, and its remedy if its source has given a specific one."""
    is_default = steps_of(condition) or condition.remedy == kind_of(condition).remedy
    return condition.message if is_default else f"{condition.message}: {condition.remedy}"


def _public_line(condition: Condition) -> str:
    kind = kind_of(condition)
    return line_of(condition) if kind.is_public else kind.summary


def joined(conditions: Iterable[Condition]) -> str:
    """Format any number of conditions as one line."""
    return "; ".join(map(line_of, conditions))
