"""The part that this installation plays in a pair of sites. Names of fields and roles are part of stored formats.

Manual: docs/internals/second-site.md.
"""

from dataclasses import dataclass
from typing import Final

from app.core.errors import S3Error
from app.core.site_changes import BucketMark

PRIMARY: Final = "primary"
HANDOVER: Final = "handover"
"""A primary that is read-only, because its follower is about to take over."""
FORMER: Final = "former"
"""A primary whose follower was promoted by force. It may have writes that the other site lacks."""
FOLLOWER: Final = "follower"

SEALED_AS: Final = "site/link"
"""The name that the key of the link is sealed under. No access key has a slash."""
READ_ONLY: Final = "ReadOnlySite"
"""The error code of a refused change."""
OWN_KEY_REQUIRED: Final = "OwnRootKeyRequired"
"""The error code of an admin request to a follower with credentials that came from the primary."""

_REFUSALS: Final = {
    HANDOVER: "This site is read-only, because the other site is taking over. Send changes to the other site.",
    FORMER: "This site is read-only, because the other site was promoted. Send changes to the other site.",
    FOLLOWER: "This site is a read-only follower. Send changes to the primary site.",
}


@dataclass(frozen=True, slots=True)
class SiteAddress:
    """The S3 endpoint of a site."""

    url: str = ""
    authorities: str = ""  # PEM, trusted besides the system's


@dataclass(frozen=True, slots=True)
class Site:
    """The default is an installation without a second site."""

    role: str = ""
    revision: int = 0  # grows with each SetSite
    term: str = ""  # the same at both sites; new when a follower starts and when the roles are swapped
    since_ms: int = 0  # when it took this role
    sealed_key: bytes = b""  # the secret that both sites share
    peer: SiteAddress = SiteAddress()  # the other site; a primary knows it only after a change of roles
    own_keys: tuple[str, ...] = ()  # root access keys that never leave this site
    queue: str = ""  # names the queue of changes; "" while none are queued. A follower uses it once it is promoted
    stamp: str = ""  # new whenever the marks of the buckets must change
    complete_ms: int = 0  # at the last change of roles, the follower had every write before this time

    # Of a primary.
    era: int = 0  # of its database when the follower started
    peer_role: str = ""  # the role that the other site must still be told to take: FOLLOWER or FORMER
    peer_revision: int = 0  # of the follower when it last asked for a handover

    # Of a follower.
    copier: str = ""  # the node that may apply changes
    identities: str = ""  # the primary's digest of the users and keys in force here; "" before the first import
    bytes_per_s: int = 0  # 0 for no limit
    address: SiteAddress = SiteAddress()  # its own, at which the primary will follow it
    switch_until_ms: int = 0  # a planned switch is in progress, and is abandoned at this time

    @property
    def is_read_only(self) -> bool:
        """Whether objects, buckets, users and keys must not be changed here."""
        return self.role in _REFUSALS

    @property
    def refusal(self) -> str:
        """The message for a change at a read-only site."""
        return _REFUSALS[self.role]

    def require_writable(self) -> None:
        """Raises S3Error at a read-only site."""
        if self.role in _REFUSALS:
            raise S3Error(READ_ONLY, self.refusal)

    @property
    def mark(self) -> BucketMark | None:
        """The mark that every bucket must have."""
        return BucketMark(self.stamp, self.is_read_only, self.queue) if self.role else None


NO_SITE: Final = Site()
