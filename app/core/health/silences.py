"""Risks that an operator has accepted. Manual: docs/reference/health.md."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

from app.core.health.conditions import INFO, WARNING, Condition

SILENCEABLE: Final = (WARNING, INFO)


@dataclass(frozen=True, slots=True)
class Silence:
    """Stored in the control state. `subject`: "" for every subject. `until_ms`: 0 if it does not expire."""

    code: str
    subject: str
    reason: str
    since_ms: int
    until_ms: int = 0

    def is_active(self, now_ms: int) -> bool:
        return not self.until_ms or now_ms < self.until_ms

    def covers(self, condition: Condition) -> bool:
        return (
            condition.severity in SILENCEABLE
            and condition.code == self.code
            and self.subject in ("", condition.subject)
        )


def unsilenced(conditions: Iterable[Condition], silences: Collection[Silence]) -> list[Condition]:
    """The conditions that none of the silences covers."""
    return [condition for condition in conditions if not any(one.covers(condition) for one in silences)]
