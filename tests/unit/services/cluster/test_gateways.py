"""Where gateways are reached: what they report to the managers, and which one the console of a manager uses."""

from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace

import pytest
from flask import Response, request
from werkzeug.test import Client

from app.api.admin.app import AdminApi, admin_application
from app.api.admin.endpoints import Endpoint
from app.api.admin.probes import Probes
from app.config.settings import SettingsError, resolve_settings
from app.core.errors import Corrupt, Unavailable
from app.core.placement.cluster_map import NodeHealth, NodeReport
from app.ports.nodes import ConsoleNodes, NodeAddress
from app.services.auth.viewers import HEADER, Viewer, ViewerSeal
from app.services.cluster.gateways import Gateways
from roles.admin import console
from roles.node import gateway_urls
from roles.node.gateway_urls import OwnUrls
from roles.node.inherited_config import GATEWAY_AGENT, MANAGER, InheritedConfig
from roles.node.process import Application
from tests.support.certificates import Authority


def own_urls(**flags: str) -> tuple[str, str, str]:
    settings = resolve_settings({"managers": "127.0.0.1:8050", **flags}, {})
    return tuple(OwnUrls(InheritedConfig(GATEWAY_AGENT, settings, (), -1, 0, 8082, 8085)).find())


@pytest.mark.parametrize(
    ("flags", "s3", "admin"),
    [
        ({}, "http://127.0.0.1:8082", "http://127.0.0.1:8085"),
        ({"s3_bind": "0.0.0.0:8082"}, "http://127.0.0.1:8082", "http://127.0.0.1:8085"),
        ({"s3_bind": "10.0.3.1:8082", "ops_bind": "10.0.4.1:8085"}, "http://10.0.3.1:8082", "http://10.0.4.1:8085"),
        (
            {"s3_bind": "0.0.0.0:8082", "ops_bind": "0.0.0.0:8085", "advertise": "gate.example:80"},
            "http://gate.example:80",
            "http://gate.example:8085",
        ),
    ],
)
def test_gateway_advertises_addresses_reachable_by_managers(flags: dict[str, str], s3: str, admin: str) -> None:
    assert own_urls(**flags) == (s3, admin, "")


@pytest.mark.parametrize(
    ("outward", "flags", "s3", "admin"),
    [
        ("10.0.3.1", {"s3_bind": "0.0.0.0:8082"}, "http://10.0.3.1:8082", ""),  # ops_bind is of this machine only
        (
            "fd00::1",
            {"s3_bind": "[::]:8082", "ops_bind": "[::]:8085"},
            "http://[fd00::1]:8082",
            "http://[fd00::1]:8085",
        ),
        (None, {"s3_bind": "0.0.0.0:8082", "ops_bind": "0.0.0.0:8085"}, "", ""),  # no manager's name is known yet
    ],
)
def test_remote_gateway_advertises_externally_reachable_addresses(
    outward: str | None, flags: dict[str, str], s3: str, admin: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_urls, "outward_address", lambda _: outward)
    assert own_urls(**flags) == (s3, admin, "")


def test_gateway_advertises_certificate_for_name_that_managers_use(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    files = [authority.write(tmp_path, name, name) for name in ("first.example", "gate.example")]
    paths = {"tls_certificates": ",".join(str(one) for one, _ in files), "tls_keys": ",".join(str(k) for _, k in files)}
    s3, admin, certificate = own_urls(**paths, advertise="gate.example:443")
    assert (s3, admin) == ("https://gate.example:443", "https://127.0.0.1:8085")
    assert certificate.strip() in files[1][0].read_text()


class Cluster:
    """Gateways as the managers know them. `answering`: URLs that accept connections."""

    def __init__(self, *names: str) -> None:
        self.up = set(names)
        self.answering = {f"http://{name}:{port}" for name in names for port in (8082, 8085)}
        self.now = 0.0
        self.lookups = 0
        self.gateways = Gateways(self.health, self.accepts, lambda: self.now)

    def health(self) -> dict[str, NodeHealth]:
        urls = {name: (f"http://{name}:8082", f"http://{name}:8085") for name in ("g1", "g2", "g3")}
        reports = {name: NodeReport(name, "metadata", 0, s3_url=s3, admin_url=at) for name, (s3, at) in urls.items()}
        found = {name: NodeHealth(name, name in self.up, 0, report) for name, report in reports.items()}
        return found | {"file-1": NodeHealth("file-1", True, 0, NodeReport("file-1", "file", 0))}

    def accepts(self, url: str) -> bool:
        self.lookups += 1
        return url in self.answering


def test_one_gateway_is_used_until_it_ends_and_then_the_next() -> None:
    cluster = Cluster("g1", "g2")
    assert [cluster.gateways.s3() for _ in range(9)] == [NodeAddress("http://g1:8082")] * 9
    assert cluster.lookups == 1
    cluster.answering.remove("http://g1:8082")  # its heartbeats are not missed yet
    cluster.now = 5
    assert cluster.gateways.s3() == NodeAddress("http://g2:8082")
    cluster.answering.add("http://g1:8082")
    cluster.now = 10
    assert cluster.gateways.s3() == NodeAddress("http://g2:8082"), "there is no reason to change back"
    assert [one.url for one in cluster.gateways.admin()] == ["http://g1:8085", "http://g2:8085"]


def test_people_of_a_directory_sign_in_where_a_gateway_knows_it() -> None:
    def directory(**report: bool) -> bool:
        health = {"g": NodeHealth("g", True, 0, NodeReport("g", "metadata", 0, **report))}
        return Gateways(lambda: health, lambda _: True, lambda: 0.0).directory()

    assert directory(directory=True)
    assert not directory()


def test_error_without_gateway_includes_remedy() -> None:
    with pytest.raises(Unavailable, match="start one"):
        Cluster().gateways.s3()
    silent = Cluster("g1")
    silent.answering.clear()
    with pytest.raises(Unavailable, match="this manager cannot reach any gateway; tried: http://g1:8082"):
        silent.gateways.s3()
    health = {"g": NodeHealth("g", True, 0, NodeReport("g", "metadata", 0, s3_url="http://g:8082"))}
    with pytest.raises(Unavailable, match="managers cannot reach their ops_bind"):
        Gateways(lambda: health, lambda _: True, lambda: 0.0).admin()


def test_the_admin_api_of_a_gateway_takes_a_persons_address_only_from_the_cluster() -> None:
    def sealed(key: bytes) -> ViewerSeal:
        return ViewerSeal(lambda text: key + text, lambda text: unsealed(key, text), lambda: 1_000)

    def unsealed(key: bytes, text: bytes) -> bytes:
        if not text.startswith(key):
            raise Corrupt("another key")
        return text.removeprefix(key)

    class Door:
        def handle(self, endpoint: Endpoint, path_parameters: Mapping[str, str]) -> Response:
            return Response(f"{request.remote_addr} {request.is_secure}")

    endpoint = Endpoint("GET", "/buckets", "ListBuckets", "", lambda _: None)
    api = AdminApi(Probes(str, lambda: (b"", "")), [endpoint])
    flask = admin_application(Door(), api, print)  # type: ignore[arg-type]
    process = SimpleNamespace(config=SimpleNamespace(settings=resolve_settings({}, {})))
    client = Client(Application(flask.wsgi_app, process, sealed(b"ours")))  # type: ignore[arg-type]
    person = Viewer("192.0.2.7", secure=True)
    for value, expected in [
        (sealed(b"ours").write(person), "192.0.2.7 True"),
        (sealed(b"stranger's").write(person), "127.0.0.1 False"),
        ("192.0.2.7", "127.0.0.1 False"),
        ("ü%", "127.0.0.1 False"),
    ]:
        assert (
            client.get("/v1/buckets", headers={HEADER: value}, environ_base={"REMOTE_ADDR": "127.0.0.1"}).text
            == expected
        )


def test_shared_links_begin_with_the_address_at_which_people_reach_s3() -> None:
    nodes = ConsoleNodes(lambda: NodeAddress("http://gate:8082"))
    for flags, expected in [
        ({}, "http://console.example:8082"),
        ({"node_id": "manager-1"}, "http://gate:8082"),
        ({"node_id": "manager-1", "public_s3_url": "https://s3.example/"}, "https://s3.example"),
        ({"public_s3_url": "https://S3.example:443"}, "https://s3.example"),
        ({"public_s3_url": "http://s3.example:443"}, "http://s3.example:443"),
    ]:
        config = InheritedConfig(MANAGER, resolve_settings(flags, {}), (), -1, 0, 8082, 8060)
        assert console.public_s3_url(config, nodes, "console.example") == expected
    with pytest.raises(SettingsError, match="without a path"):
        resolve_settings({"public_s3_url": "https://s3.example/path"}, {})
