"""Compares versions of the control state across restores. Manual: docs/internals/cluster.md."""

import json
from typing import Final, NamedTuple

from app.core.cluster.restore_transitions import RESTORED_VERSION_STEP
from app.core.cluster.state import ClusterState

CONFIRM_HEADER: Final = "X-Zapfs-Confirm"
"""In a request to the admin API: wait briefly until the gateways have the change."""
UNCONFIRMED_HEADER: Final = "X-Zapfs-Unconfirmed-Gateways"
"""In its response: the node ids of the gateways that have not confirmed it, percent-encoded, separated by commas."""


class ControlVersion(NamedTuple):
    """A version of the control state."""

    restored: str = ""  # the incarnation
    version: int = 0

    @classmethod
    def of(cls, state: ClusterState) -> "ControlVersion":
        return cls(state.restored, state.version)

    @classmethod
    def decode(cls, document: bytes) -> "ControlVersion":
        """A damaged document is the oldest version, so that the next gateway replaces it."""
        try:
            fields = json.loads(document)
            return cls(str(fields["restored"]), int(fields["version"]))
        except (ValueError, TypeError, KeyError, OverflowError):
            return cls()

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()

    def is_missing_from(self, state: ClusterState) -> bool:
        """Whether this version may have changes that came after `state`.

        Two restores of one backup number their versions alike, so only the managers know which is the later one."""
        if self.restored == state.restored:
            return self.version > state.version
        return self.version // RESTORED_VERSION_STEP >= state.version // RESTORED_VERSION_STEP
