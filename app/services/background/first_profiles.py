"""Retires the profiles from before a cluster's third machine as soon as no object needs them.

Until then no machine can be restarted or replaced. ProfileRetirer would wait for garbage collection and 16 minutes
more, so here the database decides. An upload that was running during the conversion can still use such a profile. The
scan is therefore repeated while the devices have chunks of it. A match reinstates it and repeats the conversion.
"""

from functools import partial
from typing import Final

from app.core import limits
from app.core.cluster.commands import PutConversion, RetireProfiles
from app.core.placement.cluster_map import STANDARD, Conversion, profile_number_of
from app.services.background.conversion import ConversionDeps, chunks_on_devices, complete_conversion
from app.services.leases import Lease

_FIRST_PAUSE_SECONDS: Final = 10.0
_PAUSE_SECONDS_MAX: Final = 86_400.0


class FirstProfileRetirer:
    """For gateways. The pause doubles after each scan, because a backup can hold the old chunks for weeks."""

    def __init__(self, deps: ConversionDeps, lease: Lease) -> None:
        self._deps = deps
        self._lease = lease
        self._scanned: tuple[object, ...] = ()  # the conversion and the profiles that the cursor belongs to
        self._after = b""
        self._due_s = float("-inf")
        self._pause_s = _FIRST_PAUSE_SECONDS

    def step(self) -> bool:
        """True while the database is being scanned. Raises StoreError."""
        state = self._deps.commands.cluster.state()
        placement = state.placement
        conversion = complete_conversion(placement)
        former = set(state.roster.former_profiles) - set(placement.classes.values())
        if not (former and conversion) or self._deps.monotonic() < self._due_s:
            return False
        retired = former.intersection(placement.retired)
        numbers = former - {number for number in retired if not chunks_on_devices(self._deps.view(), number)}
        if not numbers or not self._lease.hold():
            self._scanned = ()
            return False
        if self._scanned != (conversion.number, numbers):
            self._scanned = conversion.number, numbers
            self._after = b""
        page = self._deps.store.chunks_walk(self._after, limits.SWEEP_ROWS)
        used = numbers.intersection(profile_number_of(chunk.blob_id) for chunk in page if chunk.references)
        if page and not used:
            self._after = page[-1].chunk_id
            return True
        commands = self._deps.commands
        if used:
            commands.submit(partial(RetireProfiles, numbers=tuple(sorted(used)), retired=False))
            repetition = Conversion(STANDARD, max(commands.now_ms(), conversion.number + 1))
            commands.submit(partial(PutConversion, conversion=repetition))
        elif numbers - retired:
            commands.submit(partial(RetireProfiles, numbers=tuple(sorted(numbers)), retired=True))
        self._scanned = ()
        self._due_s = self._deps.monotonic() + self._pause_s
        self._pause_s = min(2 * self._pause_s, _PAUSE_SECONDS_MAX)
        return False
