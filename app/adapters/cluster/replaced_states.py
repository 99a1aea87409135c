"""The control states that restores have replaced on this node. `zapfs admin restore` accepts their files.

Functions raise StoreError.
"""

from dataclasses import replace
from pathlib import Path
from typing import Final

from app.adapters.cluster import state_file
from app.core.cluster import ClusterState
from app.core.cluster.merging import is_same_key
from app.core.cluster.state import DELETED
from app.core.errors import Corrupt
from app.runtime.presence import matching

_SUFFIX: Final = ".replaced"


def set_aside(directory: Path, state: ClusterState) -> None:
    """Durable on return."""
    _write(directory / f"state-{state.restored[:8] or 'first'}-v{state.version}{_SUFFIX}", state)


def paths_in(directory: Path) -> list[Path]:
    """The files that `set_aside` has written."""
    return matching(directory, f"state-*{_SUFFIX}")


def load(path: Path, current: ClusterState) -> ClusterState:
    """Read a replaced state. The material of keys that `current` has destroyed is erased from its file."""
    try:
        state = state_file.load(path)
    except Corrupt as error:
        raise Corrupt(f"{path}, a control state that a restore replaced, is damaged; delete it") from error
    destroyed = {
        key_id: now
        for key_id, key in state.kms_keys.items()
        if key.versions and (now := current.kms_keys.get(key_id, key)).state == DELETED and is_same_key(key, now)
    }
    if destroyed and not current.origin.is_copy:
        state = replace(state, kms_keys={**state.kms_keys, **destroyed})
        _write(path, state)
    return state


def _write(path: Path, state: ClusterState) -> None:
    with state_file.translating_write_errors(path):
        state_file.replace_file(path, state_file.StateCodec().encode(state))
