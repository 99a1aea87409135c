"""The addresses that a gateway or file host prints when it is ready."""

from unittest.mock import Mock

import pytest

from app.cli.serve import cluster_file_host, cluster_gateway, cluster_node
from app.cli.serve.cluster_node import NodeKind
from app.config.settings import Settings


@pytest.mark.parametrize(
    ("kind", "settings", "scheme"),
    [
        (cluster_file_host._KIND, Settings(node_tls="require"), "https"),
        (cluster_file_host._KIND, Settings(node_tls="prefer"), "http"),
        (cluster_file_host._KIND, Settings(tls_certificates=("own.pem",)), "http"),
        (cluster_gateway._KIND, Settings(node_tls="require"), "http"),
        (cluster_gateway._KIND, Settings(tls_certificates=("own.pem",)), "https"),
    ],
)
def test_an_address_has_https_if_its_listener_requires_tls(capsys, kind: NodeKind, settings: Settings, scheme: str):
    cluster_node._announce(Mock(settings=settings, ports=(1, 2)), kind)
    name, url, *_ = capsys.readouterr().out.splitlines()[1].split()
    assert (name, url.partition("://")[0]) == (kind.serves, scheme)
