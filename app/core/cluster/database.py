"""Whether a metadata database is the cluster's, and as new as the cluster has seen it.

A database has an id, and a position that grows with every change of buckets and objects. Nothing else advances it, so a
restored dump cannot catch up while it is refused. Accepting a database moves it to the next era of positions, which
makes every earlier copy an older one. Manual: docs/database.md.
"""

from typing import Final, NamedTuple

from app.core.cluster.state import ClusterState

ACCEPT_COMMAND: Final = "zapfs admin cluster accept-database"
ISOLATION_NOTE: Final = "backup/isolated"
"""Its document is the name of the restored backup, the directory of the copied server, or ISOLATED_COPY."""
ISOLATED_COPY: Final = b"a restored control state"
"""Only this isolation ends by itself, when the control state is no longer a copy."""
AWAITING_ACCEPTANCE: Final = (
    "the metadata database was restored, and is accepted once the managers confirm that no gateway serves another one. "
    f"If one did, stop it and run `{ACCEPT_COMMAND}`; for a drill, use separate managers"
)
ERA_POSITIONS: Final = 10**13  # 30 years of 10,000 changes per second


class DatabaseMark(NamedTuple):
    """The id of a database, "" for none, and a position that it has reached."""

    database_id: str = ""
    position: int = 0


class FoundDatabase(NamedTuple):
    """What a database says of itself. `missed`: a position that a gateway found it to lack, 0 for none. It keeps the
    database refused even if gateways that know less have written to it since. `claim`: the incarnation that
    accepted it as a copy, "" for none. `is_restored`: it has not been accepted since its restore."""

    database_id: str
    position: int
    missed: int = 0
    claim: str = ""
    is_restored: bool = False


def next_era(position: int) -> int:
    """The first position of the era after that of `position`."""
    return (position // ERA_POSITIONS + 1) * ERA_POSITIONS


def wrong_database_reason(found: FoundDatabase, expected: DatabaseMark) -> str:
    """Why this is not the cluster's current database; "" when it is, or when the cluster has none yet."""
    if not expected.database_id:
        return ""
    if not found.database_id:
        what = f"is empty, but this cluster has database {expected.database_id}"
    elif found.database_id != expected.database_id:
        what = f"is database {found.database_id}, but this cluster has database {expected.database_id}"
    elif found.position < expected.position:
        what = f"is an older copy: it is at position {found.position}, and the cluster has seen {expected.position}"
    elif found.missed and found.position < next_era(found.missed):
        what = f"is an older copy: a gateway found that it lacks changes up to position {found.missed}"
    else:
        return ""
    return (
        f"the metadata database {what}. Restore the right database, or accept the loss of the missing changes by "
        f"running `{ACCEPT_COMMAND}`"
    )


def required_claim(state: ClusterState) -> str:
    """A copy has the database id of its original, so it uses only a database that it has accepted; otherwise "".

    A cluster that has only imported identities has a database of its own.
    """
    return state.restored if state.origin.is_copy and (state.origin.awaited or not state.imported) else ""


def foreign_incarnation_reason(found: FoundDatabase, state: ClusterState) -> str:
    """Why the database may belong to another incarnation of this cluster; "" when it does not."""
    if found.claim not in ("", state.restored):
        return (
            "the metadata database belongs to another restored copy of this cluster. Correct metadata_url, or take the "
            f"database over with `{ACCEPT_COMMAND}`"
        )
    if required_claim(state) and not found.claim:
        return (
            "the control state was restored, and the original may still use this database. If the original is lost, "
            f"start its file hosts or run `zapfs backup promote`. For a copy of the database, run `{ACCEPT_COMMAND}`"
        )
    return ""
