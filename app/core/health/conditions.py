"""A condition is one fact about the health of a node or cluster. See docs/reference/health.md."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Flag, auto
from typing import Final

from app.core.health.steps import NextStep

CRITICAL: Final = "critical"
UNKNOWN: Final = "unknown"
WARNING: Final = "warning"
INFO: Final = "info"
SEVERITIES: Final = (CRITICAL, UNKNOWN, WARNING, INFO)
"""The order of display. A missing observation can hide a critical fault, so it is shown before warnings."""


class Blocks(Flag):
    """The fields of the verdict that a condition makes false: `ready`, `readable` and `writable`."""

    NOTHING = 0
    READINESS = auto()
    READS = auto()
    WRITES = auto()


READINESS: Final = Blocks.READINESS
READS: Final = Blocks.READS
WRITES: Final = Blocks.WRITES
SERVING: Final = READINESS | READS | WRITES


@dataclass(frozen=True, slots=True)
class Condition:
    """Sent in heartbeats and by the admin API, so its fields cannot be renamed.

    `subject` names the affected disk, node or storage class; it is "" for the whole node or cluster. It becomes a
    metric label, so it never comes from a client.
    """

    code: str
    severity: str
    subject: str
    message: str
    remedy: str


@dataclass(frozen=True, slots=True)
class AdvisedCondition(Condition):
    """A condition whose remedy is the text of these steps. Only the status has such, so no heartbeat carries one."""

    steps: tuple[NextStep, ...]


def steps_of(condition: Condition) -> tuple[NextStep, ...]:
    """Empty if its remedy is a fixed text."""
    return condition.steps if isinstance(condition, AdvisedCondition) else ()


@dataclass(frozen=True, slots=True)
class ConditionKind:
    """The properties of all conditions with one code.

    - `summary`, `remedy`: the defaults for a condition's message and remedy.
    - `blocks`: what fails, or is not known to work.
    - `is_routine`: it occurs after every start or layout change, and ends without an operator.
    - `is_public`: /ready, which needs no credentials, shows its message instead of the summary. No message or remedy
      of the kind may contain a bucket, a key, a backup's destination, or a text of a user, an operator or a remote.
    - `has_field`: the status reports it in a field of its own, and not in `warnings`.
    """

    code: str
    severity: str
    summary: str
    remedy: str
    blocks: Blocks = Blocks.NOTHING
    is_routine: bool = False
    is_public: bool = False
    has_field: bool = False

    def __call__(self, message: str = "", *, subject: str = "", remedy: str = "") -> Condition:
        """Create a condition of this kind."""
        return Condition(self.code, self.severity, subject, message or self.summary, remedy or self.remedy)

    def each(self, messages: Iterable[str], subject: str = "") -> list[Condition]:
        """Create a condition for each message that is not empty."""
        return [self(message, subject=subject) for message in messages if message]
