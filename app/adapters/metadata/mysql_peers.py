"""Reads what the supervisor of a database member has published about the other members."""

from collections.abc import Mapping
from typing import Final, NamedTuple

import pymysql
from pymysql.cursors import Cursor

from app.adapters.metadata.mysql_errors import is_connection_lost
from app.core.sick_members import PEER_ROW_SECONDS_MAX, PEER_TABLE

_ROWS: Final = f"SELECT name, is_poor, symptom, machine, link_symptom, UNIX_TIMESTAMP() - measured_s FROM {PEER_TABLE}"


class Exclusion(NamedTuple):
    """A member that the majority has excluded."""

    name: str
    symptom: str
    machine: str  # its IP address; "" if another member has that address too, or if only its disk is full


class PeerView(NamedTuple):
    """The default is that of a server without a supervisor, or with one of release 0.4.0."""

    is_doubtful: bool = False  # it lacks good links to a majority, or its supervisor has stopped reporting
    exclusions: tuple[Exclusion, ...] = ()
    bad_links: Mapping[str, str] = {}  # the symptom of its link to each member that is not excluded


def read_peer_view(cursor: Cursor) -> PeerView:
    """Raises MySQLError only if the connection is lost."""
    try:
        cursor.execute(_ROWS)
    except pymysql.MySQLError as error:
        if is_connection_lost(error):
            raise
        return PeerView()
    rows = cursor.fetchall()
    if any(abs(age_s) > PEER_ROW_SECONDS_MAX for *_, age_s in rows):
        return PeerView(is_doubtful=True)
    poor = sum(is_poor for _, is_poor, *_ in rows)
    exclusions = (
        Exclusion(name.decode(), symptom.decode(), machine.decode())
        for name, _, symptom, machine, *_ in rows
        if symptom
    )
    bad_links = {name.decode(): symptom.decode() for name, *_, symptom, _ in rows if symptom}
    return PeerView(2 * poor >= len(rows) + 1, tuple(exclusions), bad_links)
