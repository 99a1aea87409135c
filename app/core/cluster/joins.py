"""What a join token grants, what a joining machine asks for, and what it receives."""

from dataclasses import dataclass, field

from app.core.cluster.machines import NO_ROSTER, Roster


@dataclass(frozen=True, slots=True)
class JoinSecrets:
    """The secrets of a machine, in base64. A storage-only one has only the first."""

    cluster_secret: str = field(default="", repr=False)
    master_keys: tuple[str, ...] = field(default=(), repr=False)
    database_password: str = field(default="", repr=False)
    database_secret: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True)
class TokenTerms:
    """Stored under the master key."""

    secret: bytes = field(repr=False)
    expires_ms: int
    secrets: JoinSecrets
    replaces: str = ""  # a machine's name

    @property
    def is_full(self) -> bool:
        return bool(self.secrets.master_keys)


@dataclass(frozen=True, slots=True)
class JoinRequest:
    """The machine that wants to join."""

    public_key: str
    name: str
    address: str
    zone: str
    devices: int
    release: str
    now_ms: int
    is_dry_run: bool = False  # only check it, and leave the token unused
    is_probe: bool = False  # pad both messages, to detect an MTU mismatch


@dataclass(frozen=True, slots=True)
class JoinGrant:
    """The response to a join. It is empty for a dry run."""

    secrets: JoinSecrets = JoinSecrets()
    roster: Roster = NO_ROSTER
