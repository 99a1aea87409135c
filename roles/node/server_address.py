"""Records the admin API's address and certificate, and the master key file, for `zapfs admin` on the same machine.

They are in a small file of the data directory, which every start writes again.
"""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from app.config.settings import Settings
from app.config.values import Bind
from app.operations.node.data_dir import CannotStart, DataDir, tolerating_full_disk
from app.runtime.durable_files import write_durably
from roles.node import tls

_FILE: Final = "server.json"


@dataclass(frozen=True, slots=True)
class ServerAddress:
    """The information with which local commands reach a running server.

    `endpoint`: URL of the admin API, "" if it is not known. `certificate`: the one it uses, as PEM.
    """

    endpoint: str = ""
    master_key_file: Path | None = None
    certificate: str = ""


def write_server_address(
    directory: DataDir, address: tuple[str, int] | None, settings: Settings, listener: str = tls.ADMIN
) -> None:
    """Record how local commands reach this server.

    `address`: of the admin API; None on a file host. `listener`: its name in tls_listeners. Raises CannotStart.
    """
    encrypted = tls.is_encrypted(settings, listener)
    content = {
        "endpoint": f"{tls.scheme(settings, listener)}://{Bind(*address)}" if address else "",
        "master_key_file": str(settings.iam_master_key_file or ""),
        "certificate": tls.certificates(settings).certificates[0].leaf if encrypted else "",
    }
    try:
        _write(directory, content)
    except OSError as error:
        raise CannotStart(f"data directory {directory.root} is not writable: {error.strerror}") from error


def replace_certificate(directory: DataDir, certificate: str) -> None:
    """Write the certificate that the admin API uses from now on (PEM). Raises OSError."""
    _write(directory, {**_read(directory), "certificate": certificate})


def read_server_address(directory: DataDir) -> ServerAddress:
    """The address written by the last server on this directory."""
    content = _read(directory)
    key_file = content.get("master_key_file")
    return ServerAddress(
        content.get("endpoint", ""), Path(key_file) if key_file else None, content.get("certificate", "")
    )


def _write(directory: DataDir, content: dict[str, str]) -> None:
    with tolerating_full_disk():
        write_durably(directory.run / _FILE, json.dumps(content).encode())


def _read(directory: DataDir) -> dict[str, str]:
    """Empty when there is no file."""
    try:
        content: dict[str, str] = json.loads((directory.run / _FILE).read_bytes())
    except (OSError, ValueError):
        return {}
    return content
