"""When the census must check everything again, and how far it has come."""

import json
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from app.core import limits
from app.core.cluster.state import DELETED, ClusterState
from app.core.placement.cluster_map import Placement
from app.core.placement.group_assignment import disk_losses_survived, host_losses_survived
from app.core.snapshot_model import HolderCursor
from app.services.cluster.census_exchange import basis_of
from app.services.placement.fragments import member_devices

NOTE: Final = "census/progress"
IDLE, CHUNKS, VERSIONS = "idle", "chunks", "versions"


@dataclass(slots=True)
class PassState:
    """Stored in the database, so that any gateway can continue, and its fields cannot be renamed.

    A pass looks up all chunks, then walks all versions. `reason`: why it was started ahead of its schedule.
    `expects_loss`: the result is unknown until the pass ends. Otherwise the first CENSUS_SAMPLE_CHUNKS are enough;
    chunk ids are hashes, so those are a uniform sample. `walk`: the number of the latest walk.

    `hosts`: of the devices in service, by number. `departed`: the same for those that have left since the last complete
    pass. `margin`: the hosts and disks that every profile could lose before that.
    """

    phase: str = IDLE
    position: Any = None
    checked: int = 0
    reason: str = ""
    expects_loss: bool = False
    is_whole: bool = False
    walk: int = 0
    ended_ms: int = 0
    basis: str = ""
    hosts: dict[str, str] = field(default_factory=dict)
    departed: dict[str, str] = field(default_factory=dict)
    margin: list[int] = field(default_factory=lambda: [0, 0])
    layout: list[int] = field(default_factory=list)
    restores: list[Any] = field(default_factory=list)
    key_versions: int = 0
    keys_destroyed: int = 0
    swept_lost: int = 0

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, document: bytes) -> "PassState":
        """A damaged document starts a new pass."""
        try:
            return cls(**json.loads(document))
        except (ValueError, TypeError):
            return cls()

    @property
    def is_sampling(self) -> bool:
        return self.phase == CHUNKS and self.checked < limits.CENSUS_SAMPLE_CHUNKS

    @property
    def cursor(self) -> HolderCursor | None:
        """The position of the walk over versions."""
        if self.position is None:
            return None
        bucket_id, key, last = self.position
        return bytes.fromhex(bucket_id), bytes.fromhex(key), last if isinstance(last, int) else bytes.fromhex(last)

    def progress(self) -> str:
        """How far the pass has come, for display."""
        if self.phase == CHUNKS:
            return f"{int((self.position or '0')[:4], 16) * 100 >> 16} % of the chunks are checked"
        return f"{self.checked} object versions are checked"

    def begin(self, reason: str, *, expects_loss: bool) -> None:
        """Start a pass, or start the current one again."""
        self.phase, self.position, self.checked, self.is_whole = CHUNKS, None, 0, True
        self.reason, self.expects_loss = reason, expects_loss or self.expects_loss

    def begin_walk(self) -> None:
        self.phase, self.position, self.checked, self.walk = VERSIONS, None, 0, self.walk + 1

    def end(self, now_ms: int) -> None:
        if self.is_whole:
            self.ended_ms, self.departed = now_ms, {}
        self.phase, self.position, self.checked = IDLE, None, 0
        self.reason, self.expects_loss, self.is_whole = "", False, False

    def observe_restores(self, state: ClusterState, restored_ms: int) -> None:
        """Start a pass after a restore, or if there has been none. `restored_ms`: of the database."""
        restores = [state.restored, restored_ms]
        if not self.restores:
            self.begin("no check has been completed yet", expects_loss=any(restores))
        elif restores != self.restores:
            self.begin("the database or the control state may have been restored", expects_loss=True)
        self.restores = restores

    def observe(self, state: ClusterState) -> None:
        """Start a pass if devices or keys were given up since the last call."""
        keys = state.kms_keys.values()
        versions, destroyed = sum(len(key.versions) for key in keys), sum(key.state == DELETED for key in keys)
        if versions < self.key_versions or destroyed > self.keys_destroyed:
            self.begin("a KMS key was deleted", expects_loss=True)
        self._observe_devices(state.placement)
        self.basis, self.key_versions, self.keys_destroyed = basis_of(state), versions, destroyed

    def observe_sweeps(self, lost: int, *, is_complete: bool) -> None:
        """Start a pass if sweeps count more lost blobs than before. Their count is too low unless `is_complete`."""
        if lost > self.swept_lost:
            self.begin("fragments are lost", expects_loss=True)
        self.swept_lost = lost if is_complete else max(lost, self.swept_lost)

    def _observe_devices(self, placement: Placement) -> None:
        hosts = {str(number): placement.devices[number].node_id for number in member_devices(placement)}
        if left := {number: host for number, host in self.hosts.items() if number not in hosts}:
            self.departed |= left
            is_exceeded = len(set(self.departed.values())) > self.margin[0] and len(self.departed) > self.margin[1]
            self.begin("devices have left the layout", expects_loss=is_exceeded)
        self.hosts = hosts
        layout = [
            placement.current.epoch,
            len(placement.profiles_in_use()),
            placement.previous is None and not self.departed,
        ]
        if layout != self.layout:
            margin = [
                min((survived(placement, profile) for profile in placement.profiles_in_use()), default=0)
                for survived in (host_losses_survived, disk_losses_survived)
            ]
            self.layout, self.margin = layout, margin if layout[2] else list(map(min, margin, self.margin))
