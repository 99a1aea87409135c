"""Checks by the front process: the certificates before start-up, and then the readiness of its children over HTTP."""

from collections.abc import Sequence
from dataclasses import dataclass
from http.client import HTTPException

from app.api.wsgi import PROBE_AGENT
from app.cli.output import print_error
from app.cli.serve.listeners import Address
from app.config.settings import Settings
from app.core.limits import PROBE_SECONDS_MAX
from app.runtime.local_http import connect_locally
from roles.node import tls


@dataclass(frozen=True, slots=True)
class Probe:
    """Checks whether a child serves: `path` must return 200; with "" any response to / is enough. `encrypted`: with
    TLS."""

    address: Address
    path: str = ""
    encrypted: bool = False

    def reason(self) -> str | None:
        """None when the child serves, else the reason, which may be ""."""
        status, text = _ask(self.address, self.path or "/", encrypted=self.encrypted)
        return None if status == 200 or (status and not self.path) else text


def warn_about_certificates(settings: Settings) -> None:
    """Read the certificates of the settings, and print what clients will not like about them. Raises InvalidSetting."""
    for text in tls.check_certificates(settings):
        print_error(f"warning: {text}")


def first_failure(probes: Sequence[Probe]) -> str | None:
    """The reason of the first probe that fails; None when all succeed. Later probes are not sent: each would add a line
    to the log, and the wait may take hours."""
    return next((why for probe in probes if (why := probe.reason()) is not None), None)


def _ask(address: Address, path: str, *, encrypted: bool) -> tuple[int, str]:
    """Status and text of the response; status 0 without one."""
    connection = connect_locally(address, PROBE_SECONDS_MAX, encrypted=encrypted)
    try:
        connection.request("GET", path, headers={"User-Agent": PROBE_AGENT})
        response = connection.getresponse()
        return response.status, response.read(1_000).decode("utf-8", "replace").strip()
    except (OSError, HTTPException):
        return 0, ""
    finally:
        connection.close()
