"""Stops a gateway that lacks changes of the control state, so that a revoked key cannot be used for long.

Gateways record their newest version in the shared database, and compare it with their own. That needs neither a
manager nor synchronized clocks. Manual: docs/internals/cluster.md.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

import gevent

from app.core import limits
from app.core.cluster import ClusterState
from app.core.cluster.versions import ControlVersion
from app.core.errors import S3Error, StoreError, Unavailable
from app.core.health import codes
from app.core.health.conditions import Condition
from app.ports.cluster_database import ClusterDatabase
from app.runtime.telemetry.tolerated import warn_on_error

REFUSAL: Final = (
    "This gateway may lack recent changes of users and policies, and serves no requests until it is up to date. That "
    "takes some seconds after its start. Otherwise use another gateway, or restore the connection of this one to the "
    "managers."
)
_READINGS_MAX: Final = 256  # more than are taken within CONTROL_LAG_SECONDS_MAX
_STARTING_SECONDS: Final = 15.0  # for the agent to start and reach the managers; Java's SDK gives up after 30
_STARTING_POLL_SECONDS: Final = 0.1


class _Reading(NamedTuple):
    """The version that the database had at a monotonic time."""

    recorded: ControlVersion
    at_s: float


class StateGuard:
    """Knows whether the control state of one process is outdated. A database that does not respond changes nothing.

    `wait_for_version` waits briefly for a version to arrive. `starting_seconds`: see `admit`."""

    def __init__(
        self,
        database: ClusterDatabase,
        state: Callable[[], ClusterState],
        wait_for_version: Callable[[int], object],
        monotonic: Callable[[], float],
        starting_seconds: float = _STARTING_SECONDS,
    ) -> None:
        self._database = database
        self._state = state
        self._wait_for_version = wait_for_version
        self._monotonic = monotonic
        self._starting_until_s = monotonic() + starting_seconds
        self._readings: deque[_Reading] = deque(maxlen=_READINGS_MAX)
        self._check: Any = None  # the greenlet that `admit` started last
        self._check_began_s = float("-inf")

    def check(self) -> ControlVersion:
        """Read the recorded version and return it. Raises StoreError."""
        began_s = self._monotonic()
        recorded = self._database.control_version()
        has_time_left = self._was_current_recently(limits.CONTROL_LAG_SECONDS_MAX / 2)
        if recorded.is_missing_from(self._state()) and not has_time_left and not self.is_outdated():
            self._wait_for_version(recorded.version)  # after an idle period or a start, the change may be on its way
        self._readings.append(_Reading(recorded, began_s))
        return recorded

    def is_outdated(self) -> bool:
        """Whether the state lacks the recorded version, and all that were read within CONTROL_LAG_SECONDS_MAX."""
        if not self._readings or not self._readings[-1].recorded.is_missing_from(self._state()):
            return False
        return not self._was_current_recently()

    def admit(self) -> None:
        """Call it before each request. Raises S3Error while the state is outdated.

        An idle process does not query the database, so its first requests wait for the check. A restarted worker
        is ready before its agent has fetched the changes that it missed, so requests wait for `starting_seconds`."""
        now_s = self._monotonic()
        if now_s - self._check_began_s >= limits.CONTROL_LAG_CHECK_SECONDS and not self._check:
            self._check_began_s = now_s
            self._check = gevent.spawn(self._try_check)
        if self._check and not self._was_current_recently():
            self._check.join(max(0.0, self._check_began_s + limits.CONTROL_LAG_WAIT_SECONDS_MAX - now_s))
        while self.is_outdated() and self._monotonic() < self._starting_until_s:
            gevent.sleep(_STARTING_POLL_SECONDS)
        if self.is_outdated():
            raise S3Error("ServiceUnavailable", REFUSAL, reason=codes.CONTROL_STATE_OUTDATED.code)

    def require_current(self) -> None:
        """Raises Unavailable while the state is outdated. Never waits."""
        if self.is_outdated():
            raise Unavailable(codes.CONTROL_STATE_OUTDATED.summary)

    def conditions(self) -> list[Condition]:
        """Report an outdated state."""
        return [codes.CONTROL_STATE_OUTDATED()] if self.is_outdated() else []

    def _try_check(self) -> None:
        with warn_on_error("control state version not checked", StoreError):  # a later request tries again
            self.check()

    def _was_current_recently(self, seconds: float = limits.CONTROL_LAG_SECONDS_MAX) -> bool:
        state = self._state()
        oldest_s = self._monotonic() - seconds
        return any(
            reading.at_s >= oldest_s and not reading.recorded.is_missing_from(state)
            for reading in reversed(self._readings)
        )


class FollowedCluster(Protocol):
    """A connection to the managers. See app.adapters.cluster.client.RemoteCluster."""

    def state(self) -> ClusterState: ...

    def is_current(self) -> bool: ...

    def read_barrier(self) -> None: ...


def record_version(
    database: ClusterDatabase, recorded: ControlVersion, saved: ClusterState, cluster: FollowedCluster
) -> None:
    """Replace `recorded` by the version of `saved` if that is newer. Raises StoreError.

    `saved` is on this gateway's disk, so at least one gateway can serve even if all managers fail now. If two gateways
    write at once and the older version wins, the next call corrects it."""
    own = ControlVersion.of(saved)
    if own.restored == recorded.restored and own.version > recorded.version:
        database.record_control_version(own)
    elif cluster.is_current() and not _is_in_history(recorded, cluster.state()):
        cluster.read_barrier()
        # The managers do not have this version, so it is from before a restore.
        if not _is_in_history(recorded, cluster.state()) and _is_in_history(own, cluster.state()):
            database.record_control_version(own)


def _is_in_history(version: ControlVersion, state: ClusterState) -> bool:
    return version.restored == state.restored and version.version <= state.version
