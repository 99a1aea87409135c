"""Logins at an LDAP directory (RFC 4511). Manual: docs/internals/identity.md."""

import re
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit
from uuid import UUID

import ldap3
from ldap3.core.exceptions import LDAPException
from ldap3.utils.conv import escape_bytes, escape_filter_chars

from app.adapters.client_tls import connection_failure, provider_context
from app.adapters.ldap_entries import AD_STATE, ATTRIBUTES, DirectoryEntry
from app.core import limits
from app.core.errors import Unavailable
from app.core.policy.claims import normal_ldap_value
from app.ports.identity import DirectoryUser, IncompleteEntry

_USER: Final = "{user}"
_DN: Final = "{dn}"
_PLACEHOLDER: Final = re.compile(r"\{user\}|\{dn\}")
_NAME_TEST: Final = re.compile(r"\(([\w.-]+)=([^()*]*)\{user\}([^()*]*)\)")
"""A comparison with the login name in a filter: the attribute, and the text before and after the name."""
_USER_FILTER: Final = f"(uid={_USER})"
_AD_CAPABILITY: Final = "1.2.840.113556.1.4.800"
_AD_USER_FILTER: Final = (
    f"(&(objectCategory=person)(objectClass=user)(|{_USER_FILTER}(sAMAccountName={_USER})(userPrincipalName={_USER})))"
)
"""Replaces the default filter. `uid` comes first, so that people whom that filter finds keep their login names."""
_MEMBER_TEST: Final = re.compile(r"\(member(:1\.2\.840\.113556\.1\.4\.1941:)?=\{dn\}\)", re.IGNORECASE)
_AD_RIGHTS: Final = (
    'add ldap_bind_dn to the group "Pre-Windows 2000 Compatible Access", and do not use a global catalog'
)
_SPACED_SEPARATOR: Final = re.compile(r"(?<!\\) *(?<!\\)([,=+]) *")
_NO_ENTRY_RESULTS: Final = (10, 32, 34)  # referral, no such object, invalid DN
_GROUP_CLASSES: Final = ("group", "posixGroup", "groupOfNames", "groupOfUniqueNames", "groupOfMembers")
_GROUP_FILTERS: Final = ("(member=*)", *(f"(objectClass={name})" for name in _GROUP_CLASSES))
_SIZE_LIMIT_EXCEEDED: Final = 4
_BUSY_RESULTS: Final = (51, 52, 80)  # busy, unavailable, other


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
    user_filter: str = _USER_FILTER
    group_base: str = ""
    group_filter: str = f"(member={_DN})"
    starttls: bool = True
    ca_file: Path | None = None


class _SharedTls(ldap3.Tls):
    """Uses the process's TLS context. ldap3 would load the system's certificates for each login, and wraps the cause of
    a failure, which is therefore kept in `failure`."""

    def __init__(self, context: ssl.SSLContext) -> None:
        super().__init__(validate=ssl.CERT_REQUIRED)
        self._context = context
        self.failure = ""

    def wrap_socket(self, connection: ldap3.Connection, do_handshake: bool = False) -> None:
        """Encrypt the connection. The context verifies the server's certificate and name."""
        try:
            connection.socket = self._context.wrap_socket(
                connection.socket, server_hostname=connection.server.host, do_handshake_on_connect=do_handshake
            )
        except OSError as error:
            self.failure = f"TLS: {connection_failure(error)}"
            raise


class _Search:
    """A DirectorySearch on a bound connection."""

    def __init__(self, connection: ldap3.Connection, settings: LdapSettings) -> None:
        self._connection = connection
        self._settings = settings
        root = self._read("", "supportedCapabilities")
        self._is_ad = root is not None and _AD_CAPABILITY in root.texts("supportedCapabilities")
        is_default = settings.user_filter == _USER_FILTER
        self._user_filter = _AD_USER_FILTER if self._is_ad and is_default else settings.user_filter
        self._name_tests: list[tuple[str, str, str]] = _NAME_TEST.findall(self._user_filter)

    def find(self, username: str, entry_id: str = "") -> DirectoryUser | None:
        """See DirectorySearch."""
        entries = [entry for entry in self.named(username) if entry_id in ("", entry.entry_id)]
        if entry_id and not entries:
            entries = self._renamed(entry_id)
        if len(entries) > 1:
            raise IncompleteEntry("several entries match ldap_user_filter")
        return self.user(entries[0], username) if entries else None

    def has_users(self) -> bool:
        """See DirectorySearch."""
        present = "".join(f"({attribute}=*)" for attribute, _, _ in self._name_tests)
        return bool(self._users(f"(|{present})" if present else self._user_filter.replace(_USER, "*")))

    def has_dn(self, dn: str, *, is_group: bool) -> bool:
        """See DirectorySearch."""
        base = normal_ldap_value(self._settings.group_base if is_group else self._settings.user_base)
        if not base or not f",{normal_ldap_value(dn)}".endswith(f",{base}"):
            return False
        return self._read(_SPACED_SEPARATOR.sub(r"\1", dn.strip()), ldap3.NO_ATTRIBUTES) is not None

    def _shows_no_groups(self) -> bool:
        base = self._settings.group_base
        return bool(base) and not any(self._search(base, each, 1, [ldap3.NO_ATTRIBUTES]) for each in _GROUP_FILTERS)

    def named(self, username: str) -> list[DirectoryEntry]:
        """Up to two entries that have a login name."""
        return self._users(self._user_filter.replace(_USER, escape_filter_chars(username)))

    def user(self, entry: DirectoryEntry, typed_name: str) -> DirectoryUser:
        """The entry with all of its groups. A partial list is an error, because a policy may deny a missing group."""
        username = self._login_name(entry, typed_name)
        user = DirectoryUser(entry.dn, (), username.lower(), entry.entry_id, entry.is_disabled)
        try:
            user = user._replace(expires_ms=entry.expires_ms())
        except ValueError as error:
            return user._replace(unreadable=f"the account's expiry date is malformed ({error})")
        hidden = [name for name in AD_STATE if self._is_ad and not entry.texts(name)]
        sids: list[bytes] = []
        if self._is_ad and self._settings.group_base and _MEMBER_TEST.search(self._settings.group_filter):
            # This lists the nested groups, and always the primary one, which has no `member` value for the person.
            own = self._read(entry.dn, "tokenGroups")
            sids = (own.attributes.get("tokenGroups") if own else None) or []
            hidden += [] if sids else ["tokenGroups"]
        if hidden:
            return user._replace(unreadable=f"Active Directory hides {', '.join(hidden)} of the entry; {_AD_RIGHTS}")
        groups = self._groups(entry.dn, username, sids) if self._settings.group_base else ()
        return user._replace(groups=groups, are_groups_hidden=not groups and self._shows_no_groups())

    def _groups(self, dn: str, username: str, sids: list[bytes]) -> tuple[str, ...]:
        template = self._settings.group_filter
        if sids:
            by_sid = "".join(f"(objectSid={escape_bytes(sid)})" for sid in sids)
            template = _MEMBER_TEST.sub(lambda found: f"(|{found[0]}{by_sid})", template)
        values = {_DN: dn, _USER: username}
        wanted = _PLACEHOLDER.sub(lambda found: escape_filter_chars(values[found[0]]), template)
        groups = self._search(self._settings.group_base, wanted, limits.LDAP_GROUPS_MAX, [ldap3.NO_ATTRIBUTES])
        if self._connection.result["result"]:
            raise IncompleteEntry(
                f"the LDAP group search is incomplete ({self._connection.result['description']}); check "
                "ldap_group_base, narrow ldap_group_filter, or raise the directory's limits"
            )
        return tuple(group.dn for group in groups)

    def _login_name(self, entry: DirectoryEntry, typed_name: str) -> str:
        """The same name for all spellings and aliases: that in the first attribute which the user filter compares. It
        keeps the directory's case, because memberUid is case-sensitive."""
        for attribute, before, after in self._name_tests:
            pattern = re.compile(f"{re.escape(before)}(.+){re.escape(after)}", re.IGNORECASE)
            values = (value.decode("utf-8", "replace") for value in entry.attributes.get(attribute) or ())
            if names := [found[1] for found in map(pattern.fullmatch, values) if found]:
                return min(names, key=lambda name: (f"={name},".lower() not in entry.dn.lower(), name))
        return " ".join(typed_name.split())

    def _renamed(self, entry_id: str) -> list[DirectoryEntry]:
        """The entry with a UUID, if the user filter still accepts it under its present name."""
        try:
            uuid = UUID(entry_id)
        except ValueError:
            return []
        found = self._users(f"(|(entryUUID={uuid})(objectGUID={escape_bytes(uuid.bytes_le)}))")
        names = filter(None, (self._login_name(entry, "") for entry in found))
        return [entry for name in names for entry in self.named(name) if entry.entry_id == entry_id]

    def _users(self, wanted: str) -> list[DirectoryEntry]:
        attributes = [*ATTRIBUTES, *(attribute for attribute, _, _ in self._name_tests)]
        entries, result = self._search(self._settings.user_base, wanted, 2, attributes), self._connection.result
        if result["result"] and not (result["result"] == _SIZE_LIMIT_EXCEEDED and len(entries) > 1):
            advice = "check ldap_user_base and the rights of ldap_bind_dn"
            raise Unavailable(f"the LDAP user search failed ({result['description']}); {advice}")
        return entries

    def _search(self, base: str, wanted: str, limit: int, attributes: list[str]) -> list[DirectoryEntry]:
        self._connection.search(base, wanted, ldap3.SUBTREE, attributes=attributes, size_limit=limit)
        return self._found()

    def _read(self, dn: str, attribute: str) -> DirectoryEntry | None:
        """One entry; None if the directory does not show it."""
        self._connection.search(dn, "(objectClass=*)", ldap3.BASE, attributes=[attribute])
        result = self._connection.result
        # Unlike Active Directory, other servers may forbid reading their root entry.
        is_hidden_root = not dn and result["result"] not in _BUSY_RESULTS
        if result["result"] and result["result"] not in _NO_ENTRY_RESULTS and not is_hidden_root:
            raise Unavailable(f"the LDAP entry {dn!r} cannot be read ({result['description']})")
        return next(iter(self._found()), None)

    def _found(self) -> list[DirectoryEntry]:
        found = (each for each in self._connection.response or () if each.get("type") == "searchResEntry")
        return [DirectoryEntry(each["dn"], each["raw_attributes"]) for each in found]


class LdapDirectory:
    """A UserDirectory (ldap3). At most LDAP_AT_ONCE_MAX logins run at a time."""

    def __init__(self, settings: LdapSettings) -> None:
        self._settings = settings
        self._free = threading.BoundedSemaphore(limits.LDAP_AT_ONCE_MAX)

    def authenticate(self, username: str, password: str) -> DirectoryUser | None:
        """See UserDirectory."""
        if not username or not password or "\0" in password:  # a directory may cut a password short at NUL
            return None
        with self.searching() as search:
            entries = search.named(username)
            if len(entries) != 1 or entries[0].is_disabled or not self._is_password(entries[0].dn, password):
                return None
            return search.user(entries[0], username)

    @contextmanager
    def searching(self) -> Iterator[_Search]:
        """See UserDirectory."""
        if not self._free.acquire(blocking=False):
            raise Unavailable("too many concurrent LDAP logins; try again")
        try:
            with self._connect(self._settings.bind_dn, self._settings.bind_password) as connection:
                if not connection.bind():
                    cause = connection.result["description"]
                    raise Unavailable(f"the LDAP directory rejected ldap_bind_dn and ldap_bind_password ({cause})")
                yield _Search(connection, self._settings)
        finally:
            self._free.release()

    def _is_password(self, dn: str, password: str) -> bool:
        with self._connect(dn, password) as connection:
            if not connection.bind() and connection.result["result"] in _BUSY_RESULTS:
                raise Unavailable(f"the LDAP directory cannot check passwords ({connection.result['description']})")
            return bool(connection.bound)

    @contextmanager
    def _connect(self, dn: str, password: str) -> Iterator[ldap3.Connection]:
        settings, parts, seconds = self._settings, urlsplit(self._settings.url), limits.LDAP_SECONDS_MAX
        secure = parts.scheme == "ldaps"
        tls = _SharedTls(provider_context(settings.ca_file)) if secure or settings.starttls else None
        port = parts.port or (636 if secure else 389)
        connection = ldap3.Connection(
            ldap3.Server(parts.hostname or "", port, secure, tls=tls, get_info=ldap3.NONE, connect_timeout=seconds),
            dn or None,
            # ldap3 sends bytes unchanged, but would normalize or reject a str (SASLprep).
            password.encode(errors="surrogatepass") or None,  # type: ignore[arg-type]
            authentication=ldap3.SIMPLE if dn else ldap3.ANONYMOUS,
            auto_referrals=False,
            check_names=False,  # the directory judges the DNs of policies; ldap3 would raise for a malformed one
            receive_timeout=seconds,
            read_only=True,
        )
        try:
            connection.open()
            if settings.starttls and not secure and not connection.start_tls(read_server_info=False):
                raise Unavailable("the LDAP directory does not support StartTLS")
            yield connection
        except LDAPException as error:
            cause = (tls and tls.failure) or connection.last_error or error
            raise Unavailable(f"the request to the LDAP directory {settings.url} failed: {cause}") from None
        finally:
            with suppress(LDAPException):  # the outcome is already known
                connection.unbind()
