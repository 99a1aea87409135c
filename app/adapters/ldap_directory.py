"""Logins at an LDAP directory (RFC 4511). Manual: docs/internals/identity.md."""

import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlsplit

import ldap3
from ldap3.core.exceptions import LDAPException
from ldap3.utils.conv import escape_filter_chars

from app.adapters.client_tls import client_context
from app.core import limits
from app.core.errors import Unavailable
from app.ports.identity import DirectoryUser

_USER: Final = "{user}"
_DN: Final = "{dn}"


@dataclass(frozen=True, slots=True)
class LdapSettings:
    """How to find users and groups. `url`: ldap://HOST:PORT or ldaps://HOST:PORT.

    `bind_dn`, `bind_password`: the entry that searches. `starttls`: use StartTLS with ldap://. In filters {user} stands
    for the given user name and {dn} for the user's entry. `group_base`: "" for no groups.
    """

    url: str
    bind_dn: str
    bind_password: str = field(repr=False)
    user_base: str
    user_filter: str = f"(uid={_USER})"
    group_base: str = ""
    group_filter: str = f"(member={_DN})"
    starttls: bool = True


class _SystemTls(ldap3.Tls):
    """Uses the process's TLS context. ldap3 would load the system's certificates for each login."""

    def wrap_socket(self, connection: ldap3.Connection, do_handshake: bool = False) -> None:
        """Encrypt the connection. The context verifies the server's certificate and name."""
        connection.socket = client_context().wrap_socket(
            connection.socket, server_hostname=connection.server.host, do_handshake_on_connect=do_handshake
        )


class LdapDirectory:
    """Checks passwords at an LDAP directory (ldap3). At most LDAP_AT_ONCE_MAX logins run at a time."""

    def __init__(self, settings: LdapSettings) -> None:
        self._settings = settings
        self._free = threading.BoundedSemaphore(limits.LDAP_AT_ONCE_MAX)
        parts = urlsplit(settings.url)
        secure = parts.scheme == "ldaps"
        tls = _SystemTls(validate=ssl.CERT_REQUIRED) if secure or settings.starttls else None
        port = parts.port or (636 if secure else 389)
        seconds = limits.LDAP_SECONDS_MAX
        self._server = ldap3.Server(
            parts.hostname or "", port, use_ssl=secure, tls=tls, get_info=ldap3.NONE, connect_timeout=seconds
        )
        self._starttls = settings.starttls and not secure

    def authenticate(self, username: str, password: str) -> DirectoryUser | None:
        """See Directories."""
        if not username or not password:
            return None
        if not self._free.acquire(blocking=False):
            raise Unavailable("too many concurrent LDAP logins; try again")
        try:
            return self._authenticate(username, password)
        except LDAPException as error:
            raise Unavailable(f"the LDAP directory failed: {type(error).__name__}") from None
        finally:
            self._free.release()

    def _authenticate(self, username: str, password: str) -> DirectoryUser | None:
        settings = self._settings
        with self._connect(settings.bind_dn, settings.bind_password) as service:
            if not service.bind():
                raise Unavailable("the LDAP directory rejected the configured bind DN and password")
            user_filter = settings.user_filter.replace(_USER, escape_filter_chars(username))
            dns = _search(service, settings.user_base, user_filter, 2)
            if len(dns) != 1:
                return None
            dn = dns[0]
            with self._connect(dn, password) as user:
                if not user.bind():
                    return None
            groups: tuple[str, ...] = ()
            if settings.group_base:
                group_filter = settings.group_filter.replace(_DN, escape_filter_chars(dn))
                group_filter = group_filter.replace(_USER, escape_filter_chars(username))
                groups = _search(service, settings.group_base, group_filter, limits.LDAP_GROUPS_MAX)
                _require_complete(service)
        return DirectoryUser(dn, groups)

    @contextmanager
    def _connect(self, dn: str, password: str) -> Iterator[ldap3.Connection]:
        connection = ldap3.Connection(
            self._server,
            dn or None,
            password or None,
            authentication=ldap3.SIMPLE if dn else ldap3.ANONYMOUS,
            auto_referrals=False,
            receive_timeout=limits.LDAP_SECONDS_MAX,
            read_only=True,
        )
        try:
            connection.open()
            if self._starttls and not connection.start_tls(read_server_info=False):
                raise Unavailable("the LDAP directory does not support StartTLS")
            yield connection
        finally:
            connection.unbind()


def _search(connection: ldap3.Connection, base: str, search_filter: str, limit: int) -> tuple[str, ...]:
    """The DNs of at most `limit` entries that match the filter."""
    connection.search(base, search_filter, ldap3.SUBTREE, attributes=ldap3.NO_ATTRIBUTES, size_limit=limit)
    return tuple(entry["dn"] for entry in connection.response or () if entry.get("type") == "searchResEntry")


def _require_complete(connection: ldap3.Connection) -> None:
    """Raises Unavailable unless the last search found all groups, because a policy may deny one that is missing."""
    if connection.result["result"] != 0:
        raise Unavailable(
            f"the LDAP group search is incomplete ({connection.result['description']}); check ldap_group_base, narrow "
            "ldap_group_filter, or raise the directory's limits"
        )
