"""Observes the servers of a MySQL or MariaDB database: their states, the writer, and the failures that it survives.

A server counts as a replica only on its own word, or on that of its group's primary. Nothing is written.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

import gevent
import pymysql
from pymysql.constants import ER
from pymysql.cursors import Cursor

from app.adapters.metadata.mysql_address import MysqlAddress
from app.adapters.metadata.mysql_connection import (
    Connection,
    ReplicationKind,
    connect_error,
    connect_server,
    drop_connection,
    recheck_session,
)
from app.adapters.metadata.mysql_dump import as_text, query
from app.adapters.metadata.mysql_errors import ReadOnlyServer, UnsupportedServer, is_connection_lost
from app.adapters.metadata.mysql_fence import LAST_ROW, is_finalized
from app.adapters.metadata.mysql_peers import Exclusion, read_peer_view
from app.adapters.metadata.mysql_writer import lists_all_members
from app.core.errors import Unavailable
from app.core.health.database_space import (
    ALONE_TABLE,
    MEMBER_DISK_TABLE,
    MEMBER_ZONE_VIEW,
    DatabaseSpace,
    MemberDisks,
    member_space,
)
from app.core.limits import (
    DATABASE_MEMBERS_MAX,
    DATABASE_OBSERVATION_SECONDS_MAX,
    DATABASE_PROBE_SECONDS_MAX,
    NODE_NAME_CHARS_MAX,
    SQL_RECONNECT_SECONDS,
)
from app.core.mariadb_versions import plain_version
from app.core.partitions import Shard
from app.core.placement import database_report as states
from app.core.placement.database_report import DatabaseMember, describe_copy
from app.core.placement.margins import host_failures_survived
from app.core.sick_members import PEER_ROW_SECONDS_MAX, PEER_TABLE, describe_symptom
from app.runtime.progress_timer import ProgressTimer

_SLOW_PROBE_SECONDS_MAX: Final = DATABASE_OBSERVATION_SECONDS_MAX
_STATUS: Final = (
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_cluster_status', 'wsrep_cluster_state_uuid', 'wsrep_ready', "
    "'wsrep_local_state', 'wsrep_incoming_addresses', 'wsrep_local_recv_queue', 'wsrep_last_committed', "
    "'wsrep_cluster_size', 'Rpl_semi_sync_master_status', 'Rpl_semi_sync_master_clients', "
    "'Rpl_semi_sync_source_status', 'Rpl_semi_sync_source_clients')"
)
_GROUP: Final = (
    "SELECT member_id, member_host, member_port, member_state, member_role "
    "FROM performance_schema.replication_group_members ORDER BY member_host, member_port"
)
_GROUP_LAG: Final = (
    "SELECT member_id, count_transactions_remote_in_applier_queue "
    "FROM performance_schema.replication_group_member_stats"
)
_DISK: Final = f"SELECT min(bytes_free), min(bytes_total), UNIX_TIMESTAMP() - min(measured_s) FROM {MEMBER_DISK_TABLE}"
_IDENTITY: Final = "SELECT @@hostname, @@wsrep_node_incoming_address, @@version"
_ZONE: Final = f"SELECT name FROM {MEMBER_ZONE_VIEW}"
_ALONE: Final = f"SELECT since_s FROM {ALONE_TABLE}"
_COPIED: Final = (
    f"SELECT name, copied_percent FROM {PEER_TABLE} "
    f"WHERE copied_percent IS NOT NULL AND measured_s >= UNIX_TIMESTAMP() - {PEER_ROW_SECONDS_MAX}"
)
_GALERA_STATES: Final = {"2": states.DONOR, "4": states.SYNCED}  # by wsrep_local_state; the others are joining
_GROUP_STATES: Final = {"ONLINE": states.SYNCED, "RECOVERING": states.JOINING, "UNREACHABLE": states.UNREACHABLE}


class Observation(NamedTuple):
    """The observed replication state of the database.

    `replication`, `members`: as in DatabaseReport. `replicas`: hosts that may fail at the same time. `bad_links`: of
    each member, as in PeerView. `alone`: since when a member has acknowledged writes without a second disk.
    """

    replication: str
    members: tuple[DatabaseMember, ...]
    replicas: int
    disks: Mapping[str, DatabaseSpace | None] = {}
    bad_links: Mapping[str, Mapping[str, str]] = {}
    alone: Mapping[str, int] = {}
    admits_old_gateways: bool = False  # although its writer would have their commits confirmed


class ServerView(NamedTuple):
    """The response of one server. `address`: as its cluster knows it. `failure`: why there is no response. `status`:
    variables by lower-case name. `fence`: the writer that its fence names. `group`: the members of its group."""

    address: str
    failure: Unavailable | None = None
    host: str = ""
    status: Mapping[str, str] = {}
    fence: str = ""
    group: tuple[DatabaseMember, ...] = ()
    disks: Mapping[str, DatabaseSpace | None] = {}
    zone: str = ""
    exclusions: tuple[Exclusion, ...] = ()
    bad_links: Mapping[str, str] = {}
    is_vtgate: bool = False
    version: str = ""
    alone_since_s: int | None = None
    copied: Mapping[str, int] = {}  # the percentage of each member that joins, as its supervisor has reported it
    admits_old_gateways: bool = False

    @property
    def is_in_galera_majority(self) -> bool:
        """Whether it is in a primary component."""
        return self.status.get("wsrep_cluster_status") == "Primary"


class DatabaseObserver:
    """Keeps a connection to each server for SQL_RECONNECT_SECONDS. For one greenlet at a time."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._kept: dict[str, tuple[Connection, float]] = {}  # by listed name, with the time of opening

    def observe(self, address: MysqlAddress) -> Observation:
        """Ask all servers concurrently. Raises no store error.

        A server is unreachable after DATABASE_PROBE_SECONDS_MAX of silence, or if its report would be out of date.
        """
        probes = [gevent.spawn(self._probe, server) for server in address.servers]
        try:
            views = [ServerView(server.name, Unavailable(f"{server}: excluded")) for server in address.servers]
            waiting = {probe: number for number, probe in enumerate(probes)}
            with gevent.iwait(probes) as finished:
                for probe in finished:
                    views[waiting.pop(probe)] = probe.get()
                    if {views[number].address for number in waiting.values()} <= _exclusions(views).keys():
                        break  # a sick member would delay the news of its own exclusion
            return observation_of(views)
        finally:
            gevent.killall(probes)

    def close(self) -> None:
        while self._kept:
            _quit(self._kept.popitem()[1][0])

    def _probe(self, server: MysqlAddress) -> ServerView:
        listed = server.name
        silent = Unavailable(f"{server}: no response within {DATABASE_PROBE_SECONDS_MAX} s")
        slow = Unavailable(f"{server}: no complete response within {_SLOW_PROBE_SECONDS_MAX:g} s")
        try:
            with gevent.Timeout(_SLOW_PROBE_SECONDS_MAX, slow), ProgressTimer(DATABASE_PROBE_SECONDS_MAX, silent):
                return self._read_again(server) or self._read(listed, connect_server(server), self._monotonic())
        except (pymysql.MySQLError, OSError) as error:
            return ServerView(listed, connect_error(server, error))
        except Unavailable as error:
            return ServerView(listed, error)

    def _read_again(self, server: MysqlAddress) -> ServerView | None:
        """None without a usable connection."""
        listed = server.name
        if listed not in self._kept:
            return None
        connection, opened_s = self._kept.pop(listed)
        if self._monotonic() - opened_s > SQL_RECONNECT_SECONDS:
            _quit(connection)
            return None
        try:
            recheck_session(connection, server)
            return self._read(listed, connection, opened_s)
        except (pymysql.MySQLError, OSError, UnsupportedServer):  # a new connection finds the cause
            _quit(connection)
            return None
        except BaseException:
            drop_connection(connection)
            raise

    def _read(self, listed: str, connection: Connection, opened_s: float) -> ServerView:
        try:
            view = _read_view(connection.cursor(), listed, connection.replication)
        except BaseException:
            drop_connection(connection)
            raise
        self._kept[listed] = connection, opened_s
        admits = view.admits_old_gateways and connection.is_supervised
        return view._replace(is_vtgate=connection.is_vitess, admits_old_gateways=admits)


class ShardObservers:
    """A DatabaseObserver for each shard. For one greenlet at a time."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._observers: dict[Shard, DatabaseObserver] = {}

    def observe(self, address: MysqlAddress, shards: Collection[Shard]) -> dict[Shard, Observation]:
        """Observe the shards concurrently. See DatabaseObserver.observe."""
        for replaced in self._observers.keys() - set(shards):
            self._observers.pop(replaced).close()
        for added in set(shards) - self._observers.keys():
            self._observers[added] = DatabaseObserver(self._monotonic)
        probes = {shard: gevent.spawn(self._observers[shard].observe, address.of_shard(shard)) for shard in shards}
        try:
            return {shard: probe.get() for shard, probe in probes.items()}
        finally:
            gevent.killall(list(probes.values()))

    def close(self) -> None:
        while self._observers:
            self._observers.popitem()[1].close()


def observation_of(views: Sequence[ServerView]) -> Observation:
    """Asynchronous replicas may lack acknowledged writes and do not count. Semi-synchronous ones count as one."""
    responding = [view for view in views if view.failure is None]
    if responding and all(view.is_vtgate for view in responding):
        views = responding[:1]  # vtgates are proxies of one database, and not its members
    if any("wsrep_cluster_status" in view.status for view in views):
        replication, members = states.GALERA, _galera_members(views)
    elif primary := next((view for view in views if view.group), None):
        replication, members = states.GROUP_REPLICATION, _group_members(primary, views)
    else:
        replication, members = "", [_unreplicated(view, is_first=view is views[0]) for view in views]
    replicas = host_failures_survived(members) if replication else int(_is_semi_synchronous(views[0].status))
    excluded = _exclusions(views)
    disks = {address: disk for view in views for address, disk in view.disks.items() if address not in excluded}
    bad_links = {view.address: view.bad_links for view in views if view.bad_links and view.address not in excluded}
    alone = {view.address: view.alone_since_s for view in views if view.alone_since_s is not None}
    listed = tuple(map(_bounded, members[:DATABASE_MEMBERS_MAX]))
    admits = any(view.admits_old_gateways and view.fence == view.address for view in views)
    return Observation(replication, listed, replicas, disks, bad_links, alone if len(members) > 1 else {}, admits)


def _galera_members(views: Sequence[ServerView]) -> list[DatabaseMember]:
    """The membership and the fence are those of the member that has applied the most transactions."""
    majority = [view for view in views if view.is_in_galera_majority]
    informed = [view for view in majority if lists_all_members(view.status)] or majority
    newest = max(informed, key=lambda view: int(view.status["wsrep_last_committed"]), default=None)
    voters = newest.status["wsrep_incoming_addresses"].split(",") if newest else []
    members: dict[str, DatabaseMember] = {}
    for view in views:
        member = _galera_member(view, newest, votes=view.address in voters)
        member = replace(member, zone=view.zone[:NODE_NAME_CHARS_MAX], version=view.version)
        members.setdefault(member.address, member)
    for number, voter in enumerate(voters):
        if voter not in members:
            name, detail = voter or f"arbitrator {number}", "it is in the cluster, but not in metadata_url"
            members[name] = DatabaseMember(name, states.UNKNOWN, votes=True, detail=detail)
    for name, percent in (joiner for view in majority for joiner in view.copied.items()):
        if name in members and members[name].state != states.SYNCED:
            members[name] = replace(members[name], state=states.JOINING, detail=describe_copy(percent))
    for name, symptom, machine in _exclusions(views).values():
        member = members.get(name) or DatabaseMember(name, states.EXCLUDED)
        detail = describe_symptom(symptom)
        members[name] = replace(member, state=states.EXCLUDED, detail=detail, symptom=symptom, machine=machine)
    writer = newest.fence if newest else ""
    return [replace(one, is_writer=one.address == writer and one.lag is not None) for one in members.values()]


def _exclusions(views: Sequence[ServerView]) -> dict[str, Exclusion]:
    return {exclusion.name: exclusion for view in views if view.is_in_galera_majority for exclusion in view.exclusions}


def _galera_member(view: ServerView, newest: ServerView | None, *, votes: bool) -> DatabaseMember:
    if view.failure is not None:
        member = replace(_failed(view), votes=votes)
        if votes and member.state == states.UNREACHABLE:
            return replace(member, detail=f"it is in the cluster and may be copying the database; {member.detail}")
        return member
    uuid = "wsrep_cluster_state_uuid"
    if not (newest and votes and view.is_in_galera_majority and view.status[uuid] == newest.status[uuid]):
        detail = "it is not connected to a majority of the members"
        return DatabaseMember(view.address, states.PARTITIONED, view.host, votes=votes, detail=detail)
    state = _GALERA_STATES.get(view.status["wsrep_local_state"], states.JOINING)
    state = state if view.status["wsrep_ready"] == "ON" else states.JOINING
    return DatabaseMember(view.address, state, view.host, votes=True, lag=int(view.status["wsrep_local_recv_queue"]))


def _group_members(primary: ServerView, views: Sequence[ServerView]) -> list[DatabaseMember]:
    """An expelled member disappears from the group's table. The URL may have other names for the members than that
    table, so only the servers by which the URL exceeds the table count as missing."""
    members = list(primary.group)
    if 2 * sum(member.state != states.UNREACHABLE for member in members) <= len(members):
        lost = partial(replace, state=states.PARTITIONED, is_writer=False, detail="the group has lost its majority")
        members = [one if one.state == states.UNREACHABLE else lost(one) for one in members]
    names = {member.address for member in members}
    others = [view for view in views if view is not primary and view.address not in names]
    others.sort(key=lambda view: isinstance(view.failure, ReadOnlyServer))
    for view in others[: max(0, len(views) - len(members))]:
        is_running = view.failure is None or isinstance(view.failure, ReadOnlyServer)
        outside = DatabaseMember(view.address, states.PARTITIONED, detail="it is not a member of the group")
        members.append(outside if is_running else _failed(view))
    return members


def _unreplicated(view: ServerView, *, is_first: bool) -> DatabaseMember:
    if view.failure is not None:
        return _failed(view)
    if is_first:
        return DatabaseMember(view.address, states.SYNCED, view.host, is_writer=True)
    return DatabaseMember(view.address, states.UNUSABLE, view.host, detail="it is not a member of a cluster")


def _failed(view: ServerView) -> DatabaseMember:
    is_refused = f"MySQL {ER.ACCESS_DENIED_ERROR}:" in str(view.failure)
    state = states.UNUSABLE if is_refused or isinstance(view.failure, UnsupportedServer) else states.UNREACHABLE
    return DatabaseMember(view.address, state, detail=str(view.failure).partition(": ")[2])


def _is_semi_synchronous(status: Mapping[str, str]) -> bool:
    return any(
        status.get(f"rpl_semi_sync_{name}_status") == "ON" and status.get(f"rpl_semi_sync_{name}_clients", "0") != "0"
        for name in ("master", "source")
    )


def _bounded(member: DatabaseMember) -> DatabaseMember:
    most = NODE_NAME_CHARS_MAX
    return replace(member, address=member.address[:most], host=member.host[:most], detail=member.detail[:most])


def _quit(connection: Connection) -> None:
    """The server logs a warning for each connection that ends without QUIT."""
    with suppress(pymysql.MySQLError, OSError):  # it is closed already
        connection.close()


def _read_view(cursor: Cursor, listed: str, replication: ReplicationKind) -> ServerView:
    if replication is ReplicationKind.GALERA:
        cursor.execute("SET SESSION wsrep_sync_wait = 0")  # a member that lags or is partitioned must respond too
    elif replication is ReplicationKind.GROUP:
        cursor.execute("SET SESSION group_replication_consistency = 'EVENTUAL'")
    status = {as_text(name).lower(): as_text(value) for name, value in query(cursor, _STATUS)}
    if replication is ReplicationKind.GALERA:
        fence = _optional(cursor, LAST_ROW.format("writer_fence"))
        writer = as_text(fence[0][1]) if fence else ""
        hostname, name, version = map(as_text, query(cursor, _IDENTITY)[0])
        zone = "".join(as_text(row[0]) for row in _optional(cursor, _ZONE))
        disks = _read_disk(cursor, name)
        _, exclusions, bad_links = read_peer_view(cursor)
        return ServerView(
            name,
            None,
            hostname,
            status,
            writer,
            disks=disks,
            zone=zone,
            exclusions=exclusions,
            bad_links=bad_links,
            version=plain_version(version),
            alone_since_s=next((int(since_s) for (since_s,) in _optional(cursor, _ALONE)), None),
            copied={as_text(peer): int(percent) for peer, percent in _optional(cursor, _COPIED)},
            admits_old_gateways=any(not is_finalized(slot) for slot, _ in fence),
        )
    status = {name: value for name, value in status.items() if not name.startswith("wsrep_")}
    group = _read_group(cursor) if replication is ReplicationKind.GROUP else ()
    hostnames = query(cursor, "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('hostname')")
    return ServerView(listed, None, "".join(as_text(value) for _, value in hostnames), status, group=group)


def _read_disk(cursor: Cursor, name: str) -> MemberDisks:
    """Empty for a member without a supervisor, or with one of release 0.3.0."""
    for free, total, age_s in _optional(cursor, _DISK):
        is_recent = age_s is not None and abs(int(age_s)) <= DATABASE_OBSERVATION_SECONDS_MAX
        return {name: member_space(int(free), int(total)) if is_recent else None}
    return {}


def _read_group(cursor: Cursor) -> tuple[DatabaseMember, ...]:
    """No members if Group Replication is not running, or if the user may not read them."""
    rows = [[as_text(value) for value in row] for row in _optional(cursor, _GROUP)]
    lag = {as_text(member_id): int(count) for member_id, count in _optional(cursor, _GROUP_LAG)}
    return tuple(
        DatabaseMember(
            f"{host}:{port}",
            _GROUP_STATES.get(state, states.PARTITIONED),
            host,
            is_writer=role == "PRIMARY" and state == "ONLINE",
            votes=True,
            lag=lag.get(member_id) if state == "ONLINE" else None,
        )
        for member_id, host, port, state, role in rows
        if state != "OFFLINE"
    )


def _optional(cursor: Cursor, statement: str) -> list[tuple[Any, ...]]:
    """No rows if the table is missing, the user lacks the privilege, or the member is not ready."""
    try:
        return query(cursor, statement)
    except pymysql.MySQLError as error:
        if is_connection_lost(error):
            raise
        return []
