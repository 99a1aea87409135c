"""Distinguishes an outage of a MySQL or MariaDB database, which waiting can end, from a mistake in the settings."""

import ssl
from typing import Final

import gevent

from app.adapters.metadata.mysql_address import MysqlAddress
from app.adapters.metadata.mysql_connection import drop_connection, open_connection
from app.adapters.metadata.mysql_errors import (
    MachineExcluded,
    ReadOnlyServer,
    ShardUnreachable,
    UnsupportedServer,
    error_code,
    is_connection_lost,
    is_read_only,
    is_routing_error,
)
from app.core.errors import Unavailable, WrongDatabase
from app.core.limits import SQL_PROBE_SECONDS_MAX

_NOT_ACCEPTING: Final = frozenset({1040, 2003})  # too many connections; the connection failed during the login


def describe_outage(error: Unavailable, address: MysqlAddress) -> str:
    """What `error` says about the database, without addresses or users; "" if only an operator can end it."""
    if isinstance(error, MachineExcluded):
        return "this gateway is on the machine of an excluded database member"
    if isinstance(error, ReadOnlyServer):  # of several servers, this stands for any failure
        return "" if address.others and _refuses_login(address) else "no database server accepts writes"
    return "" if _is_mistake(error) else "the database is unreachable"


def _is_mistake(error: Unavailable) -> bool:
    if isinstance(error, ReadOnlyServer | ShardUnreachable):
        return False
    if isinstance(error, UnsupportedServer | WrongDatabase):
        return True
    cause = getattr(error.__cause__, "original_exception", error.__cause__)  # the driver wraps errors of TLS
    if isinstance(cause, ssl.SSLCertVerificationError):
        return True
    if not isinstance(cause, Exception) or error_code(cause) in _NOT_ACCEPTING:
        return False
    return not (is_connection_lost(cause) or is_read_only(cause) or is_routing_error(cause))


def _refuses_login(address: MysqlAddress) -> bool:
    """Whether a server refuses the user or has the wrong certificate, and none accepts the login."""
    logins = [gevent.spawn(_login_error, server) for server in address.servers]
    errors = [login.get() for login in logins]
    return None not in errors and any(error and _is_mistake(error) for error in errors)


def _login_error(server: MysqlAddress) -> Unavailable | None:
    try:
        drop_connection(open_connection(server, SQL_PROBE_SECONDS_MAX))
    except Unavailable as error:
        return error
    return None
