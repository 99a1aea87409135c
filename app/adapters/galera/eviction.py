"""What a supervisor does to its own server in order to keep a sick member out."""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

import pymysql
from pymysql.converters import escape_string

from app.adapters.galera.configuration import LocalAccess
from app.adapters.galera.server import AdministratorSession
from app.core.errors import Unavailable
from app.core.sick_members import PEER_TABLE

_MEMBERS: Final = "SELECT node_incoming_address, node_uuid FROM mysql.wsrep_cluster_members"
_STATUS: Final = (
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_evs_evict_list', 'wsrep_cluster_status', 'wsrep_cluster_size')"
)
_CLIENTS_IN_TRANSACTIONS: Final = (
    "SELECT id, host FROM information_schema.processlist "
    "WHERE id IN (SELECT trx_mysql_thread_id FROM information_schema.innodb_trx) AND user = 'zapfs'"
)
_NO_SUCH_THREAD: Final = 1094


class GaleraMembership(NamedTuple):
    """The cluster as the local server sees it. A server gets a new UUID at every start."""

    uuids: Mapping[str, str]  # by name, of the last primary component
    evicted: frozenset[str]  # UUIDs
    is_primary: bool
    size: int  # of the current component


class PeerRow(NamedTuple):
    """A row of PEER_TABLE."""

    name: str
    is_poor: bool  # the link to it
    symptom: str  # "" unless it is excluded
    machine: str  # its IP address while its whole machine is excluded, unless another member has that address too
    link_symptom: str  # "" unless the link to it has a fault, and it is not excluded
    copied_percent: int | None = None  # as in its report


class Evictor:
    """Uses a session of its own. Not thread-safe. Methods raise Unavailable if the server does not respond."""

    def __init__(self, local: LocalAccess) -> None:
        self._session = AdministratorSession(local)

    def membership(self) -> GaleraMembership:
        status = dict(self._query(_STATUS))
        return GaleraMembership(
            dict(self._query(_MEMBERS)),
            frozenset(filter(None, status.get("wsrep_evs_evict_list", "").split(","))),
            status.get("wsrep_cluster_status") == "Primary",
            int(status.get("wsrep_cluster_size", 0)),
        )

    def evict(self, uuid: str) -> None:
        """Make all members ignore this server until it has been restarted. That needs no response from it."""
        self._set_option("evs.evict", uuid)

    def forget_evictions(self) -> None:
        self._set_option("evs.evict", "")

    def isolate(self, *, is_isolated: bool) -> None:
        """Close the server's connections to the other members, or allow them again."""
        self._set_option("gmcast.isolate", str(int(is_isolated)))

    def close(self) -> None:
        """The next call opens another session."""
        self._session.close()

    def end_transactions(self, machines: Collection[str]) -> None:
        """Disconnect the gateways at these IP addresses that are in a transaction, which releases their locks."""
        for number, client in self._query(_CLIENTS_IN_TRANSACTIONS):
            if client.rpartition(":")[0].removeprefix("::ffff:") in machines:
                self._query(f"KILL CONNECTION {int(number)}")

    def publish(self, peers: Sequence[PeerRow]) -> None:
        """Show the state of the other members to the gateways."""
        rows = ", ".join(
            f"('{escape_string(peer.name)}', {peer.is_poor}, '{escape_string(peer.symptom)}', "
            f"'{escape_string(peer.machine)}', '{escape_string(peer.link_symptom)}', UNIX_TIMESTAMP(), "
            f"{'NULL' if peer.copied_percent is None else int(peer.copied_percent)})"
            for peer in peers
        )
        self._query(f"REPLACE INTO {PEER_TABLE} VALUES {rows}")  # noqa: S608 -- escaped

    def _set_option(self, name: str, value: str) -> None:
        self._query(f"SET GLOBAL wsrep_provider_options = '{name}={escape_string(value)}'")

    def _query(self, statement: str) -> Sequence[tuple[str, str]]:
        try:
            return self._session.query(statement)
        except (pymysql.MySQLError, OSError) as error:
            if error.args[:1] == (_NO_SUCH_THREAD,):  # the connection has ended by itself
                return ()
            raise Unavailable(f"the local MariaDB: {error}") from error
