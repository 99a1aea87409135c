"""Keycloak and Samba take minutes to fetch and to start, so these tests run only when they are named."""

import pytest

from tests.support.identity.keycloak import Keycloak


def pytest_ignore_collect(collection_path, config):
    """None leaves the decision to others."""
    return None if any("tests/providers" in argument for argument in config.args) else True


@pytest.fixture(scope="session")
def keycloak(tmp_path_factory):
    with Keycloak(tmp_path_factory.mktemp("keycloak")) as running:
        yield running
