"""Orders conditions for a reader: the causes first, and their consequences below them.

One machine that is down raises up to ten conditions. A condition is a consequence if a step that ends it is also a step
of a cause, so the relation follows from the same facts as the steps.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from app.core.health import codes
from app.core.health.conditions import Condition, steps_of
from app.core.health.steps import NextStep, StepKind, text_of

_OUTAGES: Final = (codes.DATABASE_STOPPED.code, codes.NO_LEADER.code)
_ROLES: Final = tuple(
    kind.code for kind in (codes.HOST_DOWN, codes.GATEWAY_DOWN, codes.MANAGER_DOWN, codes.DATABASE_MEMBER_DOWN)
)
_FULL: Final = (codes.DISK_FULL.code, codes.DISK_NEARLY_FULL.code)
_CAUSES: Final = (
    *(*_OUTAGES, *_ROLES, codes.DISK_DOWN.code, codes.SMALL_DISK.code, *_FULL),
    *(codes.REBUILD_WAITS_FOR_SPACE.code, codes.NO_ROOM_TO_REBUILD.code, codes.REPAIR_PAUSED.code),
)
"""In the order of display."""
_OF_OTHER_WORK: Final = (StepKind.AWAIT_MOVE, StepKind.AWAIT_COMPARISON)  # two conditions can wait for it independently

_Aim = tuple[StepKind, int | str]


class PlacedCondition(NamedTuple):
    """A condition in its place. `next_step`: its remedy, without the steps that a finding above it has."""

    condition: Condition
    is_cause: bool
    is_consequence: bool
    next_step: str


def explain(conditions: Sequence[Condition]) -> list[PlacedCondition]:
    """The causes and their consequences take the place of the first of them. Other conditions keep their order."""
    causes = _causes(conditions)
    cures = _actions(step for cause in causes for step in steps_of(cause) if step.step not in _OF_OTHER_WORK)
    effects = dict.fromkeys(one for one in conditions if one not in causes and cures & _actions(steps_of(one)))
    needed = _actions(step for effect in effects for step in steps_of(effect))
    causes = dict.fromkeys(cause for cause in causes if needed & _actions(steps_of(cause)))
    first = next((index for index, one in enumerate(conditions) if one in causes or one in effects), 0)
    findings: list[PlacedCondition] = []
    shown: set[_Aim] = set()
    for one in dict.fromkeys([*conditions[:first], *causes, *effects, *conditions[first:]]):
        new = [step for step in steps_of(one) if not _actions([step]) <= shown]
        shown |= _actions(new)
        findings.append(
            PlacedCondition(one, one in causes, one in effects, text_of(new) if steps_of(one) else one.remedy)
        )
    return findings


def causes_of(conditions: Sequence[Condition], selected: Iterable[Condition]) -> list[Condition]:
    """The causes that explain the `selected` conditions."""
    needed = _actions(step for one in selected for step in steps_of(one))
    return [one.condition for one in explain(conditions) if one.is_cause and needed & _actions(steps_of(one.condition))]


def _causes(conditions: Iterable[Condition]) -> dict[Condition, None]:
    """One condition stands for all roles of a machine, and a small disk for its being full."""
    causes: dict[Condition, None] = {}
    cures: set[_Aim] = set()
    candidates = (one for one in conditions if one.code in _CAUSES and steps_of(one))
    for one in sorted(candidates, key=lambda candidate: _CAUSES.index(candidate.code)):
        first = steps_of(one)[0]
        is_dependent = one.code in _ROLES or (one.code in _FULL and first.step is StepKind.REPLACE_SMALL_DISK)
        if not (is_dependent and _actions([first]) <= cures):
            causes[one] = None
            cures |= _actions(steps_of(one))
    return causes


def _actions(steps: Iterable[NextStep]) -> set[_Aim]:
    return {(one.step, target) for one in steps for target in one.devices or one.hosts or ("",)}
