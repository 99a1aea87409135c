"""Nodes, devices, profiles and layouts of a cluster; ids of placed blobs; what nodes report.

group_assignment.py computes layouts. Mappings are never changed in place. Names of classes and fields are part of
stored formats. See docs/internals/cluster.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from app.core.health.census_report import CensusReport
from app.core.health.conditions import Condition
from app.core.model import BlobId, ChunkId
from app.core.placement.database_report import DatabaseReport
from app.core.placement.dependence import Dependence
from app.core.placement.machine_check import MachineCheck
from app.core.placement.savings import Savings
from app.core.space.report import SpaceSummary
from app.core.typed_json import OMITTED_IF_DEFAULT

# Profiles: how the chunks of a storage class are stored.

NO_COMPRESSION = "none"
ZSTD = "zstd"


@dataclass(frozen=True, slots=True)
class Profile:
    """The redundancy and compression of a storage class.

    `number`: 1..255 (0 means no profile, on a single machine). `storage_class`: the name that clients use.

    `data`, `parity`: fragments of erasure coding. For n copies `erasure` is False, `data` 1 and `parity` n - 1.
    `compression`: none or zstd, applied to each chunk that it makes smaller. `inline_bytes`: contents up to this size
    are stored in the metadata store.
    """

    number: int
    storage_class: str
    data: int
    parity: int
    erasure: bool
    compression: str = NO_COMPRESSION
    inline_bytes: int = 16_384

    @property
    def width(self) -> int:
        """Fragments (or copies) of a chunk. Each has its own device if there are enough devices."""
        return self.data + self.parity

    @property
    def text(self) -> str:
        """The redundancy as text: "3 copies", "4+2"."""
        if self.erasure:
            return f"{self.data}+{self.parity}"
        return f"{self.width} " + ("copy" if self.width == 1 else "copies")

    @property
    def needed(self) -> int:
        """Fragments (or copies) needed to read a chunk."""
        return self.data if self.erasure else 1

    @property
    def quorum(self) -> int:
        """Fragments (or copies) that must be durable on distinct devices before a write is acknowledged."""
        if not self.erasure:
            return self.width // 2 + 1
        return self.data + max(1, -(-self.parity // 2)) if self.parity else self.data


def replicated_profile(number: int, storage_class: str, copies: int, compression: str = NO_COMPRESSION) -> Profile:
    """A profile of whole copies."""
    return Profile(number, storage_class, 1, copies - 1, erasure=False, compression=compression)


def erasure_coded_profile(
    number: int, storage_class: str, data: int, parity: int, compression: str = NO_COMPRESSION
) -> Profile:
    """A profile of systematic Reed-Solomon coding."""
    return Profile(number, storage_class, data, parity, erasure=True, compression=compression)


DEFAULT_GROUP_COUNT: Final = 1_024  # placement groups of a new cluster; fixed for its life
SERVER_GROUP_COUNT: Final = 256  # of a single machine: enough to balance its disks, and quicker to compare

WAITING: Final = "waiting"  # registered, not added to a layout yet
IN: Final = "in"
DRAINING: Final = "draining"  # emptied by the next epoch; still serves reads
OUT: Final = "out"  # lost or removed: not used, and not in the next epoch


@dataclass(frozen=True, slots=True)
class Node:
    """A file host. `address`: HOST:PORT of its blob routes."""

    node_id: str
    address: str
    zone: str
    registered_ms: int


@dataclass(frozen=True, slots=True)
class Device:
    """A registered storage device.

    `number`: assigned at registration, never reused; layouts refer to it. `device_id`: 32 hex digits, as in the
    device's marker file. `capacity_bytes`: the weight in the layout. `silent`: OUT only because its node sends no
    heartbeats; it returns to IN when they resume. `undo`: the state that cancels its unfinished addition or drain.
    """

    number: int
    device_id: str
    node_id: str
    capacity_bytes: int
    state: str = WAITING
    silent: bool = False
    undo: str = field(default="", metadata=OMITTED_IF_DEFAULT)


GroupMap = tuple[tuple[int, ...], ...]
"""Device numbers of each group, in order. Fragment i of a blob belongs on device i of its group, modulo their number
where there are fewer devices than fragments."""


@dataclass(frozen=True, slots=True)
class Layout:
    """An epoch. `maps`: width of profiles -> GroupMap. Profiles of the same width share a map."""

    epoch: int
    maps: Mapping[int, GroupMap] = field(default_factory=dict)

    def homes(self, width: int, group: int) -> tuple[int, ...]:
        """The device numbers of a group in fragment order; () when this epoch has no map of the width."""
        groups = self.maps.get(width)
        return () if groups is None else groups[group]


NO_LAYOUT: Final = Layout(0)
STANDARD: Final = "STANDARD"  # its profile applies to every storage class without one

ZONES_KEPT: Final = "kept"  # a new map tolerates as many zone failures as the former one, if the devices allow it
ZONES_FIRST: Final = "first"  # and more if they allow it, even if a node then holds several fragments of a group

REPAIR: Final = "repair"
REBALANCE: Final = "rebalance"
SCRUB: Final = "scrub"


@dataclass(frozen=True, slots=True)
class HealSettings:
    """Settings of one kind of healing for every file host. 0 means the host's own setting. `days`: for a scrub pass
    over all data. `asked_ms`: when an operator requested a new scrub pass; older passes are restarted."""

    bytes_per_s: int = 0
    paused: bool = False
    days: int = 0
    asked_ms: int = 0


@dataclass(frozen=True, slots=True)
class Conversion:
    """The conversion of a storage class's objects to its current profile.

    `number`: distinguishes it from earlier ones. `checked`, `failed`: versions and open uploads. `problem`: the first
    failure, or why it waits or was stopped.
    """

    storage_class: str
    number: int
    finished: bool = False
    checked: int = 0
    converted_bytes: int = 0
    failed: int = 0
    problem: str = ""


@dataclass(frozen=True, slots=True)
class Placement:
    """The whole placement of a cluster.

    - `classes`: storage class -> number of its present profile; STANDARD's for classes without an entry.
    - `previous`: the epoch before the transition in progress, None without one.
    - `pending`: width -> groups not yet reported complete under `current`.
    - `interim`: width -> the homes that pending groups had in superseded epochs, between `previous` and `current`.
      The device at position p may hold fragment p modulo the width.
    - `staged`: the next epoch begins after this transition. Only below the format level LAYOUT_CHANGES.
    - `automatic`: no operator has defined STANDARD, so its profile follows the number of nodes.
    - `numbered`: the highest device number ever assigned.
    - `healing`: kind -> settings; HealSettings() for kinds without an entry.
    - `conversions`: the latest one of each storage class.
    - `retired`: former profiles that are known to have no chunks.
    - `reserved`: profile numbers up to this one may have been assigned in a state that a restore replaced.
    - `zoning`: ZONES_KEPT or ZONES_FIRST. "" below the format level ZONES, where nodes rank above zones.
    - `whole`: width -> the map that the layout has once its `silent` devices return. Only after a finalization.
    """

    groups: int = DEFAULT_GROUP_COUNT
    nodes: Mapping[str, Node] = field(default_factory=dict)
    devices: Mapping[int, Device] = field(default_factory=dict)
    profiles: Mapping[int, Profile] = field(default_factory=dict)
    classes: Mapping[str, int] = field(default_factory=dict)
    current: Layout = NO_LAYOUT
    previous: Layout | None = None
    pending: Mapping[int, frozenset[int]] = field(default_factory=dict)
    staged: bool = False
    automatic: bool = True
    numbered: int = 0
    healing: Mapping[str, HealSettings] = field(default_factory=dict)
    interim: Mapping[int, GroupMap] = field(default_factory=dict)
    conversions: tuple[Conversion, ...] = ()
    retired: tuple[int, ...] = ()
    reserved: int = 0
    zoning: str = ""
    whole: Mapping[int, GroupMap] = field(default_factory=dict)

    def profiles_in_use(self) -> list[Profile]:
        """The profiles that may have chunks."""
        return [profile for number, profile in self.profiles.items() if number not in self.retired]

    def interim_homes(self, width: int, group: int) -> tuple[int, ...]:
        """See `interim`; () once the group is complete."""
        return self.interim[width][group] if width in self.interim and group in self.pending.get(width, ()) else ()

    def interim_places(self, blob_id: BlobId) -> list[tuple[int, int]]:
        """(fragment index, device) for the blob's homes in superseded epochs."""
        profile = self.profile(blob_id) if self.interim else None
        if profile is None:
            return []
        homes = self.interim_homes(profile.width, group_of(blob_id, self.groups))
        return [(position % profile.width, number) for position, number in enumerate(homes)]

    def holders(self, width: int, group: int) -> list[set[int]]:
        """For each fragment index, the homes that may hold it. The fragments of one chunk move independently, so each
        may be in a different epoch."""
        layouts = [self.current.homes(width, group)]
        if self.previous is not None and group in self.pending.get(width, ()):
            layouts.append(self.previous.homes(width, group))
        interim = self.interim_homes(width, group)
        return [
            {*(homes[index % len(homes)] for homes in layouts if homes), *interim[index::width]}
            for index in range(width)
        ]

    def mapped_devices(self) -> set[int]:
        """The devices that are homes of a group in the current epoch, or in one that is still being left."""
        maps = [*self.current.maps.values(), *(self.previous or NO_LAYOUT).maps.values(), *self.interim.values()]
        return {number for groups in maps for homes in groups for number in homes}

    def profile_for(self, storage_class: str) -> Profile | None:
        """The profile for new data of a storage class; None while there is no profile."""
        number = self.classes.get(storage_class, self.classes.get(STANDARD, 0))
        return self.profiles.get(number)

    def heal_settings(self, kind: str) -> HealSettings:
        """The settings of `repair`, `rebalance` or `scrub`."""
        return self.healing.get(kind, HealSettings())

    def profile(self, blob_id: BlobId) -> Profile | None:
        """The profile that a placed blob was written with."""
        return self.profiles.get(profile_number_of(blob_id))

    def homes(self, blob_id: BlobId) -> tuple[int, ...]:
        """The blob's device numbers in the current epoch, in fragment order; () without a layout."""
        return self._homes(self.current, blob_id)

    def former_homes(self, blob_id: BlobId) -> tuple[int, ...]:
        """As `homes`, in the previous epoch; () without a transition in progress."""
        return () if self.previous is None else self._homes(self.previous, blob_id)

    def _homes(self, layout: Layout, blob_id: BlobId) -> tuple[int, ...]:
        profile = self.profile(blob_id)
        return () if profile is None else layout.homes(profile.width, group_of(blob_id, self.groups))


EMPTY_PLACEMENT: Final = Placement()


# Ids of placed blobs and their fragments. An id contains its group, profile and fragment index.

FRAGMENTS_MAX: Final = 32  # of one blob
GROUP_ID_RANGE: Final = 1 << 16


def blob_id_for(profile: int, new_id: bytes) -> BlobId:
    """A placed blob id from a new time-ordered id (model.make_id); the same id for profile 0."""
    if not profile:
        return new_id
    return new_id[14:16] + new_id[0:6] + new_id[6:12] + bytes((0, profile))


def chunk_id_for(profile: int, digest: bytes) -> ChunkId:
    """The chunk id under a profile, so that chunks of different profiles are never deduplicated with each other.

    The last byte is the profile's number. The remaining 248 bits of BLAKE3 are still collision-resistant.
    """
    return digest if not profile else digest[:31] + bytes((profile,))


def profile_number_of(blob_id: BlobId) -> int:
    """The profile number of a placed blob or fragment."""
    return blob_id[15]


def fragment_id(blob_id: BlobId, index: int) -> BlobId:
    """The id of fragment (or copy) `index` of a blob."""
    return blob_id[:14] + bytes((index,)) + blob_id[15:]


def fragment_index(fragment: BlobId) -> int:
    """The index of a fragment (or copy) within its blob."""
    return fragment[14]


def blob_id_of(fragment: BlobId) -> BlobId:
    """The blob that a fragment belongs to."""
    return fragment_id(fragment, 0)


def blob_id_time_ms(blob_id: BlobId) -> int:
    """When a blob id was made, ms since the epoch."""
    return int.from_bytes(blob_id[2:8], "big")


def group_of(blob_id: BlobId, groups: int) -> int:
    """The placement group, 0..groups-1. `groups`: a power of two up to PLACEMENT_GROUPS_MAX."""
    return int.from_bytes(blob_id[:2], "big") * groups // GROUP_ID_RANGE


def group_range(group: int, groups: int) -> tuple[bytes, bytes | None]:
    """The ids [first, end) of the group's fragments; None = no end."""
    step = GROUP_ID_RANGE // groups
    end = (group + 1) * step
    return (group * step).to_bytes(2, "big"), None if end == GROUP_ID_RANGE else end.to_bytes(2, "big")


# Heartbeats: what nodes report, and the health that managers derive from it.


@dataclass(frozen=True, slots=True)
class DeviceReport:
    """The status that a node reports for one device.

    `status`: up, failing (too many errors, not used for a while) or down. `errors`: since the process started.
    `recovery`: the progress, while the device is down because its index is being rebuilt. 0.3.0 ignores it.
    `disk`, `is_disk_certain`: see shared_disks.py; 0.3.0 sends neither. `bytes_free`: its share of a shared pool.
    `start_id`: changes whenever the device is opened; 0 while it refuses calls, and from 0.3.0.
    """

    number: int
    status: str
    bytes_total: int
    bytes_free: int
    fragments: int
    errors: int = 0
    recovery: str = ""
    disk: str = ""
    is_disk_certain: bool = False
    start_id: int = 0


@dataclass(frozen=True, slots=True)
class RedundancyCounts:
    """Blobs of one profile by redundancy, in the groups that this node leads.

    full: every fragment is at its home. reduced: readable, with fragments to spare. critical: the loss of one
    device or host would lose it. lost: unreadable. `unswept`: groups not compared since their last change.
    `verified_ms`: the oldest complete verification of a group's checksums, 0 when one was never verified.

    `unreadable`: those of the critical blobs that have too few fragments on the devices that are up. `hosts_survived`,
    `disks_survived`: the fewest failures that a blob which is not full survives. None without such a blob, and from
    nodes of release 0.2.0 and earlier. `zones_survived`: likewise, since 0.5.0. `dependence`: None before 0.7.0.
    """

    full: int = 0
    reduced: int = 0
    critical: int = 0
    lost: int = 0
    unswept: int = 0
    verified_ms: int = 0
    unreadable: int = 0
    hosts_survived: int | None = None
    disks_survived: int | None = None
    zones_survived: int | None = None
    dependence: Dependence | None = None


@dataclass(frozen=True, slots=True)
class HealingProgress:
    """The progress of one kind of healing (repair, rebalance, scrub) on a node. `bytes_per_s`: recent rate."""

    kind: str
    done: int
    waiting: int
    bytes_per_s: int = 0
    errors: int = 0


@dataclass(frozen=True, slots=True)
class NodeReport:
    """A heartbeat. `role`: file or metadata. `ledger`: by profile number, as text.

    `s3_url`, `admin_url`: where managers reach S3 and the admin API of a gateway; "" for file hosts, and for gateways
    of release 0.1.0. `certificate`: what both use, as PEM; "" without TLS.
    `directory`: the gateway gives users of an LDAP directory temporary credentials.

    Gateways of release 0.2.0 and earlier send none of the following. `unready`: why the gateway cannot serve, "" if it
    can. `database`: the address of its database. `database_replicas`: other hosts that have every acknowledged change.
    `database_report`: its members and backups. `savings`: of the whole cluster, as the gateway last measured them.
    `snapshot_warning`: about overdue snapshots, "" if there are none. `conditions`: of any node, since 0.4.0.
    `census`: of a gateway. `damaged`: some blobs that a file host cannot repair, in hexadecimal. Both since 0.4.0.
    `uses_database`: the gateway accepts its database, even if it is not ready for another reason; since 0.4.0.

    `node_tls`: the setting with which the node runs; "" for release 0.2.0 and earlier.
    """

    node_id: str
    role: str
    sent_ms: int
    epoch: int = 0
    address: str = ""
    devices: tuple[DeviceReport, ...] = ()
    ledger: Mapping[str, RedundancyCounts] = field(default_factory=dict)
    work: tuple[HealingProgress, ...] = ()
    s3_url: str = ""
    admin_url: str = ""
    certificate: str = ""
    directory: bool = False
    unready: str = ""
    database: str = ""
    database_replicas: int = 0
    node_tls: str = ""
    database_report: DatabaseReport | None = None
    savings: Savings | None = None
    snapshot_warning: str = ""
    conditions: tuple[Condition, ...] = ()
    census: CensusReport | None = None
    damaged: tuple[str, ...] = ()
    uses_database: bool = False
    space: SpaceSummary | None = None  # of the whole cluster, as the gateway last measured it; since 0.5.0
    zone: str = ""  # of a gateway, if it is set; since 0.5.0
    control_version: int = 0  # of the control state that the workers of a gateway read; since 0.5.0
    machine: MachineCheck | None = None  # under `zapfs node`; since 0.6.0


class NodeRelease(NamedTuple):
    """The release that a node runs. `version`: "" for 0.1.0, which does not send it. `formats`: the newest level of
    formats that it reads. `zone`: of a manager, if it is set. Managers send no heartbeats that could carry it."""

    version: str = ""
    formats: int = 0
    zone: str = ""


FIRST_RELEASE: Final = NodeRelease()


@dataclass(frozen=True, slots=True)
class NodeHealth:
    """A node's health at the leader. `up`: its last heartbeat is at most HEARTBEAT_SECONDS_MAX old."""

    node_id: str
    up: bool
    seen_ms: int
    report: NodeReport | None = None
    release: NodeRelease = FIRST_RELEASE
    degraded_writes: frozenset[frozenset[int]] = frozenset()
    """On a single server, the sets of devices that accepted writes below the quorum. Not transmitted."""
