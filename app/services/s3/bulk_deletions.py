"""The part of the commit queue that the bulk deletions of one process share: DeleteObjects, and jobs that delete.

A request takes one place for each key that it deletes concurrently, and keeps them until it ends. It is therefore
either refused before its first key, or finishes. Small requests have their own places, because some clients delete
every object with DeleteObjects.
"""

from contextlib import AbstractContextManager
from typing import Final

from app.core import limits
from app.runtime.fair_budget import FairBudget
from app.services.context import Caller

DELETES_AT_ONCE: Final = 64  # concurrent deletions of one request; they share group commits
_PLACES: Final = limits.COMMIT_BATCH_MAX  # a longer queue would only delay other writes
_LARGE_WAITING_MAX: Final = 256  # requests; 1,000 keys take about 0.5 MiB
_SMALL_WAITING_MAX: Final = 2_048


class BulkDeletions:
    """The places: `large` for requests with more than DELETES_AT_ONCE keys, and `small` for all others."""

    def __init__(self, wait_seconds_max: float = limits.RESPONSE_SILENCE_SECONDS_MAX) -> None:
        self.large = FairBudget("bulk deletions", _PLACES, _LARGE_WAITING_MAX, wait_seconds_max, DELETES_AT_ONCE)
        self.small = FairBudget("bulk deletions", _PLACES, _SMALL_WAITING_MAX, wait_seconds_max)

    def places(self, caller: Caller, keys: int) -> AbstractContextManager[bool]:
        """Wait until a request may delete this many keys. Yields whether it had to wait. Raises Overloaded."""
        budget = self.large if keys > DELETES_AT_ONCE else self.small
        return budget.taken(min(keys, DELETES_AT_ONCE), caller.long_term_key or caller.access_key_id)


BULK_DELETIONS: Final = BulkDeletions()
