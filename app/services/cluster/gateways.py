"""Selects the gateways that the managers' web console uses. Gateways report their addresses in heartbeats."""

from collections.abc import Callable, Mapping
from typing import Final

from app.core.errors import Unavailable
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.ports.nodes import NodeAddress

_TRUST_SECONDS: Final = 0.2
"""How long an address that accepted a connection is used without another look: for the requests of one page. A gateway
that has ended is called up until its heartbeats are missed."""


class Gateways:
    """Finds reachable gateways for a manager.

    `health()`: of all nodes. `accepts(url)`: whether something accepts connections there, asked within a second.
    """

    def __init__(
        self,
        health: Callable[[], Mapping[str, NodeHealth]],
        accepts: Callable[[str], bool],
        monotonic: Callable[[], float],
    ) -> None:
        self._health = health
        self._accepts = accepts
        self._monotonic = monotonic
        self._last: dict[str, tuple[str, float]] = {}  # kind of address -> the URL in use, and when it was looked at

    def s3(self) -> NodeAddress:
        """The S3 address of a gateway that is up: the same one as long as it responds. Raises Unavailable."""
        return self._in_order("s3", lambda report: report.s3_url)[0]

    def admin(self) -> list[NodeAddress]:
        """The addresses of the admin APIs of all gateways that are up; the first one responds. Raises Unavailable."""
        return self._in_order("admin", lambda report: report.admin_url)

    def directory(self) -> bool:
        """Whether gateways sign in users of an LDAP directory."""
        return any(report.directory for report in self._reports())

    def _reports(self) -> list[NodeReport]:
        """The newest report of each gateway that is up."""
        return [
            one.report
            for _, one in sorted(self._health().items())
            if one.up and one.report is not None and one.report.role == "metadata"
        ]

    def _in_order(self, kind: str, url_of: Callable[[NodeReport], str]) -> list[NodeAddress]:
        reports = self._reports()
        addresses = [NodeAddress(url_of(report), report.certificate) for report in reports if url_of(report)]
        if not addresses:
            raise Unavailable(_why_none(kind, len(reports)))
        url, looked = self._last.get(kind, ("", 0.0))
        addresses.sort(key=lambda address: address.url != url)
        if addresses[0].url == url and self._monotonic() - looked < _TRUST_SECONDS:
            return addresses
        for number, address in enumerate(addresses):
            if self._accepts(address.url):
                self._last[kind] = address.url, self._monotonic()
                return [address, *addresses[:number], *addresses[number + 1 :]]
        raise Unavailable(f"this manager cannot reach any gateway; tried: {', '.join(one.url for one in addresses)}")


def _why_none(kind: str, count: int) -> str:
    if not count:
        return "no gateway is up: start one (zapfs metadata), or check why it has stopped"
    setting = "s3_bind" if kind == "s3" else "ops_bind"
    return (
        f"gateways are up, but managers cannot reach their {setting}: bind it to a network address, and upgrade "
        "gateways that run an older release"
    )
