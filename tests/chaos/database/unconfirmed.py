"""The one exception to linearizability: a read can see a commit before it is confirmed, and a restart without the
writer drops such a commit. Manual: docs/internals/replicated-database.md."""

from collections.abc import Sequence

from tests.chaos.cluster.history import History, Kind, Operation, Outcome


def without_unconfirmed_reads(history: History, outages: Sequence[tuple[float, float]]) -> History:
    """Omit the reads and failed conditions that may have seen a change whose client got no acknowledgement.

    `outages`: the beginning of each fault that left a member off, and the boot of the others. All acknowledged changes
    stay, and all reads after the boot.
    """
    unknown = [one for one in history.operations if one.outcome is Outcome.UNKNOWN]
    droppable = [(one, booted) for began, booted in outages for one in unknown if began < one.called < booted]

    def may_have_seen_one(read: Operation) -> bool:
        is_read = read.kind is Kind.READ or read.outcome is Outcome.REFUSED
        return is_read and any(
            change.key == read.key and change.called < read.returned and read.called < booted
            for change, booted in droppable
        )

    return History([one for one in history.operations if not may_have_seen_one(one)])
