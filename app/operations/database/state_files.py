"""Verifies the small files of a `zapfs server`, and restores damaged ones from another copy.

Manual: docs/internals/standbys.md.
"""

import json
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Final

from app.adapters.cluster.state_journal import read_recovered_state
from app.adapters.standby.files import CLUSTER_FILES, CONTROL_STATE, SECRETS, control_witness
from app.adapters.standby.set_aside import set_aside
from app.adapters.standby.witness import Evidence
from app.core.cluster import ClusterState
from app.core.errors import StoreError
from app.core.lineage import Lineage, Witness
from app.operations.clock import now_ms
from app.operations.node import credentials
from app.operations.node.credentials import HISTORY_FILE
from app.operations.node.data_dir import MARKER, DataDir, InvalidSetting, is_marker
from app.operations.options import NodeOptions
from app.operations.storage import known_devices
from app.runtime.durable_files import make_directory, write_durably
from app.runtime.presence import exists
from app.runtime.telemetry.tolerated import warn_on_error

MASTER_KEY: Final = f"{SECRETS}/{credentials.MASTER_KEY_FILE}"
CHECKED: Final = (MASTER_KEY, f"{SECRETS}/{HISTORY_FILE}", known_devices.FILE, MARKER)
"""The files that `is_valid` can judge, by their paths in the data directory."""

Say = Callable[[str], object]


def read_state(directory: Path) -> ClusterState | None:
    """The control state of a data directory or standby; None if it cannot be read."""
    try:
        return read_recovered_state(DataDir(directory).cluster)
    except StoreError:
        return None


def read_file(directory: Path, name: str) -> bytes | None:
    """None if it cannot be read."""
    with (
        warn_on_error("state file not readable", OSError, path=str(directory / name)),
        suppress(FileNotFoundError, NotADirectoryError),
    ):
        return (directory / name).read_bytes()
    return None


def is_valid(settings: NodeOptions, state: Callable[[], ClusterState | None], name: str, data: bytes | None) -> bool:
    """app.adapters.standby.files.IsValid. `state` returns the control state that the file must fit."""
    if name == MASTER_KEY and (settings.iam_master_key or settings.iam_master_key_file):
        return True  # not in use
    if name not in CHECKED or data is None:
        return name not in CHECKED
    if name == MARKER:
        return is_marker(data)
    try:
        if name == MASTER_KEY:
            keys = credentials.parse_master_keys(data.decode("utf-8-sig"), Path(name))
            found = state()
            more = settings.iam_master_keys_decrypt_only
            return found is not None and not credentials.undecryptable(found, (*keys, *more))
        document = json.loads(data)
    except ValueError:
        return False
    return isinstance(document, dict) and (name != known_devices.FILE or _names_own_disks(document.values(), state()))


def _names_own_disks(device_ids: Iterable[object], state: ClusterState | None) -> bool:
    own = {device.device_id for device in state.placement.devices.values()} if state else set()
    named = {str(each) for each in device_ids} - {known_devices.REMOVED}
    return not own or not named or bool(own & named)


def newest_control_witness(evidence: Iterable[Evidence], run: str) -> Witness | None:
    """Of this run of the database. Those of other runs may be from before a restore."""
    found = (each.control for each in evidence if each.control and each.control.run == run)
    return max(found, key=lambda witness: witness.position, default=None)


def last_control_witness(evidence: Collection[Evidence], lineage: Lineage) -> Witness | None:
    """Of the last run that has one. A start that was interrupted has begun a run without witnesses."""
    runs = (run for run, first in reversed(lineage.runs) if first >= lineage.floor)
    return next(filter(None, (newest_control_witness(evidence, run) for run in runs)), None)


def state_shortfall(state: ClusterState | None, witness: Witness | None) -> str:
    """Why a control state is not the witnessed one, as the rest of a sentence about it; "" if it is."""
    if state is None:
        return "is missing or damaged"
    if witness is None:
        return ""
    if control_witness(state, witness.run).database_id != witness.database_id:
        return "belongs to another server"
    return f"is at version {state.version}, but the server had reached {witness.position}" * (
        state.version < witness.position
    )


def repair_files(settings: NodeOptions, others: Sequence[Path], witness: Witness | None, say: Say) -> None:
    """Before a start: replace the control state and other small files of the data directory by those of `others` where
    they are damaged or out of date. Raises CannotStart for a control state that is readable but wrong; OSError."""
    directory = settings.data_dir
    state = _repair_state(settings, others, witness, say)
    for name in CHECKED:
        own = read_file(directory, name)
        different = {other: data for other in others if (data := read_file(other, name)) not in (None, own)}
        if different and not is_valid(settings, lambda: state, name, own):
            source = next((one for one in different if is_valid(settings, lambda: state, name, different[one])), None)
            if source is not None:
                restore_files(directory, {name: different[source]})
                say(f"{directory / name} was {'missing' if own is None else 'damaged'}; restored it from {source}")


def _repair_state(
    settings: NodeOptions, others: Sequence[Path], witness: Witness | None, say: Say
) -> ClusterState | None:
    directory = settings.data_dir
    read = cache(read_state)
    problem = state_shortfall(read(directory), witness)
    if not problem:
        return read(directory)
    if settings.restore_from is not None and not exists(DataDir(directory).cluster / "state"):
        return None
    good = {other: state for other in others if (state := read(other)) and not state_shortfall(state, witness)}
    if good:
        source = max(good, key=lambda other: good[other].version)
        names = [f"{CONTROL_STATE}/{name}" for name in CLUSTER_FILES]
        restore_files(directory, dict(zip(names, map(partial(read_file, source), names), strict=True)))
        say(f"the control state in {directory} {problem}; restored it from {source}")
        return good[source]
    if read(directory) is not None:
        raise InvalidSetting(
            f"the control state (accounts, keys and policies) in {DataDir(directory).cluster} {problem}. Restore the "
            "correct files, or run `zapfs database accept` to continue without the later changes"
        )
    return None  # opening it reports the cause


def restore_files(directory: Path, files: dict[str, bytes | None]) -> None:
    """Write files of a data directory, and keep their old versions in `set-aside`. Raises OSError."""
    set_aside(directory, files, now_ms())
    for name, data in files.items():
        if data is not None:
            make_directory((directory / name).parent, 0o700)
            write_durably(directory / name, data)
