"""`zapfs health`: checks whether the server of a data directory is ready, for container health checks.

It imports little, because it is run every few seconds.
"""

import os
from http.client import HTTPException
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from app.cli.output import print_error, print_line
from app.config.values import Bind
from app.core.limits import PROBE_SECONDS_MAX
from app.runtime.local_http import connect_locally
from app.runtime.telemetry.tolerated import warn_on_error

_FILE: Final = "run/health"
"""Below the data directory: the URL that has /health and /ready. Every start empties `run`."""
_FILE_VARIABLE: Final = "HEALTH_URL_FILE"
"""Names a second file with that URL. The image sets it, because its health check does not know the data directory
that the container's command names."""


def write_health_url(data_dir: Path, scheme: str, address: tuple[str, int]) -> None:
    """Record the local `address` for `zapfs health`. Errors are only logged, so that a server starts on a full disk."""
    for file in _files(data_dir):
        with warn_on_error("`zapfs health` will not find this server", OSError, path=str(file)):
            file.write_text(f"{scheme}://{Bind(*address)}")


def _files(data_dir: Path) -> list[Path]:
    second = os.environ.get(_FILE_VARIABLE)
    return [data_dir / _FILE, *([Path(second)] if second else [])]


def run(data_dir: Path, *, live: bool) -> int:
    """Print the response; returns 0 if the server is ready, else 1. `live`: ask only whether its processes respond."""
    try:
        url = next(filter(os.path.exists, _files(data_dir)), data_dir / _FILE).read_text()
    except OSError as error:
        print_error(f"{data_dir} has no running server: {error.strerror}")
        return 1
    status, response = _get(url, "/health" if live else "/ready")
    (print_line if status == 200 else print_error)(response or f"{url} returned HTTP {status}")
    return 0 if status == 200 else 1


def _get(url: str, path: str) -> tuple[int, str]:
    """Status and text of the response; status 0 and the reason without one."""
    parts = urlsplit(url)
    address = parts.hostname or "", parts.port or 0
    connection = connect_locally(address, PROBE_SECONDS_MAX, encrypted=parts.scheme == "https")
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read(1_000).decode("utf-8", "replace").strip()
    except (OSError, HTTPException) as error:
        return 0, f"{url} is unreachable: {error or type(error).__name__}"
    finally:
        connection.close()
