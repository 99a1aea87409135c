"""Derives the verdict from conditions. Every view of health renders a Verdict, and decides nothing itself."""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final

from app.core.health.codes import CHECK_FAILED, KINDS
from app.core.health.conditions import (
    CRITICAL,
    INFO,
    READINESS,
    READS,
    SEVERITIES,
    UNKNOWN,
    WARNING,
    WRITES,
    Blocks,
    Condition,
    ConditionKind,
)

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

    def as_json(self) -> dict[str, Any]:
        """The status field `health`."""
        return {**asdict(self), "conditions": [asdict(each) for each in self.conditions]}

    @classmethod
    def from_json(cls, health: Mapping[str, Any]) -> "Verdict":
        """Read the status field `health`, ignoring fields that a later release adds."""
        names = [field.name for field in fields(Condition)]
        conditions = tuple(Condition(*(each[name] for name in names)) for each in health["conditions"])
        return cls(health["state"], health["ready"], health["readable"], health["writable"], conditions)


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
    """Format a condition as one line: its message, and its remedy if that is more specific than the default."""
    is_default = condition.remedy == kind_of(condition).remedy
    return condition.message if is_default else f"{condition.message}: {condition.remedy}"


def _public_line(condition: Condition) -> str:
    kind = kind_of(condition)
    return line_of(condition) if kind.is_public else kind.summary


def joined(conditions: Iterable[Condition]) -> str:
    """Format any number of conditions as one line."""
    return "; ".join(map(line_of, conditions))
