"""Decides when the database of a `zapfs node` cluster requires a certificate of its clients."""

from collections.abc import Mapping
from typing import Final

from app.core.cluster.machines import MachineReport, Roster

_WITHOUT_CERTIFICATE: Final = "0.5."  # the first release with `zapfs node`; its gateways present none


def requires_certificate(roster: Roster, reports: Mapping[str, MachineReport]) -> bool | None:
    """Whether every gateway presents one, also those of machines that are down.

    None while a machine has not reported its release. The requirement then stays as it is, so a join neither lifts it
    nor locks a gateway out.
    """
    gateways = (machine for machine in roster.machines if machine.is_full)
    releases = [reports.get(machine.name, MachineReport()).release for machine in gateways]
    if any(release.startswith(_WITHOUT_CERTIFICATE) for release in releases):
        return False
    return True if releases and all(releases) else None
