"""Adds and removes the silences of health conditions."""

from collections.abc import Callable

from app.core.cluster import ClusterState
from app.core.cluster.commands import PutSilence, RemoveSilence
from app.core.cluster.state import SILENCES
from app.core.errors import CommandRefused
from app.core.health.codes import KINDS
from app.core.health.silences import SILENCEABLE, Silence
from app.services.context import CommandSubmitter


def active_silences(state: ClusterState, now_ms: int) -> list[Silence]:
    """The silences that have not expired."""
    return [one for one in state.silences if one.is_active(now_ms)]


class Silences:
    """Changes are durable on return, and raise CommandRefused or StoreError."""

    def __init__(self, commands: CommandSubmitter, now_ms: Callable[[], int]) -> None:
        self._commands = commands
        self._now_ms = now_ms

    def active(self) -> list[Silence]:
        return active_silences(self._commands.cluster.state(), self._now_ms())

    def add(self, code: str, subject: str, reason: str, duration_ms: int) -> None:
        """Silence a condition; indefinitely if `duration_ms` is 0."""
        self._require_upgraded()
        if code not in KINDS:
            raise CommandRefused(
                "InvalidInput", f"There is no condition {code!r}; `zapfs admin check` shows the codes."
            )
        if KINDS[code].severity not in SILENCEABLE:
            text = f"A condition of severity {KINDS[code].severity} cannot be silenced; {KINDS[code].remedy}."
            raise CommandRefused("InvalidInput", text)
        silence = Silence(code, subject, reason, self._now_ms(), duration_ms and self._now_ms() + duration_ms)
        self._commands.submit(lambda command_id: PutSilence(command_id, silence))

    def remove(self, code: str, subject: str) -> None:
        self._require_upgraded()
        self._commands.submit(lambda command_id: RemoveSilence(command_id, code, subject))

    def _require_upgraded(self) -> None:
        if not self._commands.cluster.state().all_nodes_read(SILENCES):
            raise CommandRefused("InvalidInput", "Conditions can be silenced once every node runs 0.4.0 or later.")
