"""The identity and account state of an LDAP entry, in the attributes of the common directories."""

import re
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from app.core.policy.claims import normal_ldap_value

AD_STATE: Final = ("userAccountControl", "accountExpires")
"""Every account in Active Directory has these, so their absence means that they are hidden."""
_END_TIMES: Final = ("pwdEndTime", "krbPrincipalExpiration")  # OpenLDAP's password policy, FreeIPA
_LOCK_FLAGS: Final = ("nsAccountLock", "msDS-UserAccountDisabled")  # 389 Directory Server and FreeIPA, AD LDS
ATTRIBUTES: Final = (
    "entryUUID",
    "objectGUID",
    "pwdAccountLockedTime",
    "shadowExpire",
    *AD_STATE,
    *_END_TIMES,
    *_LOCK_FLAGS,
)

_AD_DISABLED: Final = 2  # a bit of userAccountControl
_AD_NEVER: Final = (0, 2**63 - 1)
_AD_EPOCH_MS: Final = -11_644_473_600_000  # 1601-01-01; accountExpires counts units of 100 ns from then
_DAY_MS: Final = 86_400_000
_GENERALIZED_TIME: Final = re.compile(r"(\d{10})(\d\d)?(\d\d)?(?:[.,]\d+)?(z|[+-]\d\d(?:\d\d)?)", re.ASCII)


class DirectoryEntry(NamedTuple):
    """A search result. The names of `attributes` ignore case."""

    dn: str
    attributes: Mapping[str, list[bytes]]

    def texts(self, name: str) -> list[str]:
        """The values of an attribute, in lower case."""
        return [value.decode("utf-8", "replace").lower() for value in self.attributes.get(name) or ()]

    @property
    def entry_id(self) -> str:
        guids = (str(UUID(bytes_le=value)) for value in self.attributes.get("objectGUID") or () if len(value) == 16)
        return next(iter((*self.texts("entryUUID"), *guids)), normal_ldap_value(self.dn))

    @property
    def is_disabled(self) -> bool:
        """By an administrator. A lockout after wrong passwords does not count, because anyone can cause it."""
        return (
            any(flags.isdecimal() and int(flags) & _AD_DISABLED for flags in self.texts("userAccountControl"))
            or "000001010000z" in self.texts("pwdAccountLockedTime")
            or any("true" in self.texts(name) for name in _LOCK_FLAGS)
        )

    def expires_ms(self) -> int | None:
        """When the account ends, None for never. The expiry of a password does not count. Raises ValueError."""
        return min(self._end_times(), default=None)

    def _end_times(self) -> Iterator[int]:
        for ticks in map(int, self.texts("accountExpires")):
            if ticks not in _AD_NEVER:
                yield _AD_EPOCH_MS + ticks // 10_000
        for days in map(int, self.texts("shadowExpire")):
            if days > 0:  # as in SSSD, 0 and -1 mean never
                yield days * _DAY_MS
        for name in _END_TIMES:
            yield from map(_time_ms, self.texts(name))


def _time_ms(text: str) -> int:
    """A GeneralizedTime (RFC 4517) without its fraction. Raises ValueError."""
    found = _GENERALIZED_TIME.fullmatch(text)
    if found is None:
        raise ValueError(f"{text[:40]!r} is not a time")
    hours, minutes, seconds, zone = found.groups("00")
    offset = "+0000" if zone == "z" else zone.ljust(5, "0")
    return int(datetime.strptime(f"{hours}{minutes}{seconds}{offset}", "%Y%m%d%H%M%S%z").timestamp()) * 1000
