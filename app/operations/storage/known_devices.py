"""Records in the data directory which device is at which path.

By it an empty directory is known to be a disk that is not mounted, and is never taken for a new device.
"""

import json
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

from app.adapters.storage.device import IsolatedDevice
from app.core.errors import Unavailable
from app.runtime.durable_files import write_shared

FILE: Final = "devices.json"
ADDED: Final = "added-devices.json"
"""In the same format: the paths that `zapfs node add-disk` has added to those of the setting `devices`."""
REMOVED: Final = ""
"""In place of a device id: an operator removed the device, and the path may still be in the settings."""


def relocated(known: Mapping[str, str], found: Mapping[str, str]) -> dict[str, str]:
    """Return `known`, corrected for devices that are mounted at each other's paths. Both map paths to device ids;
    `found` is what the markers say.

    A device that is at its known path stays there, even if another path has a copy of it. A device that is found
    nowhere and has lost its path takes one that became free, so that it is still reported as missing.
    """
    ids = set(known.values()) - {REMOVED}
    placed = {device_id: path for path, device_id in known.items() if found.get(path) == device_id}
    for path, device_id in found.items():
        if device_id in ids and known.get(path, REMOVED) != REMOVED:
            placed.setdefault(device_id, path)
    result = {path: device_id for device_id, path in placed.items()}
    result |= {path: device_id for path, device_id in known.items() if path not in result and device_id not in placed}
    homeless = sorted(ids - set(result.values()))
    result |= dict(zip((path for path in known if path not in result), homeless, strict=False))
    return {path: result[path] for path in known if path in result}


def follow_moved(devices: Collection[IsolatedDevice]) -> None:
    """Let devices that were mounted at each other's paths while this process runs be opened where they are now."""
    found = {str(device.root): device.found_id for device in devices}
    known = {str(device.root): device.device_id for device in devices}
    paths = {device_id: path for path, device_id in relocated(known, found).items()}
    for device in devices:
        path = paths.get(device.device_id, str(device.root))
        if path != str(device.root):
            device.move_to(Path(path), found[path])


class KnownDevices:
    """One process of the node writes the file; the others read it."""

    def __init__(self, data_dir: Path, name: str = FILE) -> None:
        self._path = data_dir / name
        self._seen: tuple[int, int] | None = None

    def read(self) -> dict[str, str]:
        """Device id by path, REMOVED for a path that is not used any more. Raises Unavailable."""
        try:
            found = json.loads(self._path.read_bytes())
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as error:
            raise Unavailable(f"{self._path} cannot be read: {error}") from error
        return {str(path): str(device_id) for path, device_id in found.items()}

    def write(self, known: Mapping[str, str]) -> None:
        """Replace the file, durably, if something changed. Raises StoreError."""
        if known != self.read():
            write_shared(self._path, json.dumps(known, indent=1).encode())

    def has_changed(self) -> bool:
        """Whether the file was replaced since the last call."""
        try:
            status = self._path.stat()
        except OSError:
            return False
        before, self._seen = self._seen, (status.st_ino, status.st_mtime_ns)
        return before != self._seen
