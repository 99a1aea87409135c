"""Follows each join token in the audit log and the node's log, by its public ID.

Manual: docs/reference/monitoring.md.
"""

import re
from collections.abc import Callable, Mapping
from typing import Final

from app.core.cluster.joins import TokenTerms
from app.core.cluster.machines import Roster
from app.core.errors import CommandRefused
from app.core.model import iso_time
from app.runtime.telemetry.log import Log
from roles.admin.auditing import AuditLog

_TOKEN_ID: Final = re.compile(r"[0-9a-f]{8}")
_INTERVAL_SECONDS: Final = 60.0
_REFUSALS_MAX: Final = 10  # in an interval; more than an operator's mistakes cause


def token_parameters(token_id: str, terms: TokenTerms | None = None) -> dict[str, str]:
    """What may be recorded of a token. Anything but an ID is left out, because it could be the secret."""
    parameters = {"id": token_id} if _TOKEN_ID.fullmatch(token_id) else {}
    if terms is None:
        return parameters
    parameters["kind"] = "full" if terms.is_full else "storage-only"
    parameters["expiration"] = iso_time(terms.expires_ms)
    if terms.replaces:
        parameters["replaced"] = terms.replaces
    return parameters


class _Allowance:
    """Admits _REFUSALS_MAX records in each interval."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._until_s = float("-inf")
        self._left = 0

    def take(self) -> bool:
        if self._monotonic() >= self._until_s:
            self._until_s = self._monotonic() + _INTERVAL_SECONDS
            self._left = _REFUSALS_MAX
        self._left -= 1
        return self._left >= 0


class JoinAudit:
    """Anyone can send a request with an unknown ID, so those must neither fill a log nor hide the use of a token."""

    def __init__(self, audit: AuditLog, log: Log, roster: Callable[[], Roster], monotonic: Callable[[], float]) -> None:
        self._audit = audit
        self._log = log
        self._roster = roster
        self._unknown = _Allowance(monotonic)
        self._kept = _Allowance(monotonic)  # the history of changes is bounded, and must not be displaced
        self._omitted = 0

    def record(self, parameters: Mapping[str, str], remote: str, refusal: CommandRefused | None) -> None:
        """Record a join or its refusal. `remote`: the caller's address."""
        subject = _describe(parameters, remote)
        if refusal is None:
            self._log.write("warning", "machine joined", reason=subject)
            self._audit.record_token("JoinMachine", parameters, remote)
            return
        is_known = any(token.token_id == parameters.get("id") for token in self._roster().tokens)
        if not (is_known or self._unknown.take()):
            self._omitted += 1
            return
        recorded: dict[str, object] = {**parameters}
        if self._omitted and not is_known:
            recorded["omitted"] = self._omitted
            self._omitted = 0
        self._log.write("warning", "machine refused", reason=f"{subject}: {refusal.message}")
        self._audit.record_token("JoinMachine", recorded, remote, refusal, is_kept=is_known and self._kept.take())


def _describe(parameters: Mapping[str, str], remote: str) -> str:
    machine = "{name} at {address}".format_map(parameters) if "name" in parameters else f"a caller at {remote}"
    return f"{machine}, with the token {parameters['id']}" if "id" in parameters else f"{machine}, without a token"
