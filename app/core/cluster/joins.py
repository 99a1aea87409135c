"""What a join token grants, what a joining machine asks for, and what it receives."""

from dataclasses import dataclass, field

from app.core.cluster.machines import NO_ROSTER, Roster
from app.core.typed_json import OMITTED_IF_DEFAULT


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
    """The machine that wants to join. Its first request omits the last fields, so that any release can refuse it."""

    public_key: str
    name: str
    address: str
    zone: str
    devices: int
    release: str
    now_ms: int
    is_dry_run: bool = False  # only check it, and leave the token unused
    is_probe: bool = False  # pad both messages, to detect an MTU mismatch
    is_listening: bool = field(default=False, metadata=OMITTED_IF_DEFAULT)  # on all its ports, which a dry run probes
    s3_port: int = field(default=0, metadata=OMITTED_IF_DEFAULT)  # 0 if S3 will not listen at `address`
    mariadb: str = field(default="", metadata=OMITTED_IF_DEFAULT)  # the installed version
    device_bytes: tuple[int, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)  # the size of each disk


@dataclass(frozen=True, slots=True)
class JoinPeer:
    """A machine that is up, and has probed the joining one."""

    name: str
    address: str
    ports: tuple[int, ...]  # its own, which the joining machine must reach
    blocked: tuple[int, ...]  # those of the joining machine that it has not reached


@dataclass(frozen=True, slots=True)
class JoinGrant:
    """The response to a join. For a dry run, it has at most `peers` and `warnings`."""

    secrets: JoinSecrets = JoinSecrets()
    roster: Roster = NO_ROSTER
    peers: tuple[JoinPeer, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)
    warnings: tuple[str, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)
