"""Servers for tests: one shared by the session (of each xdist worker), and one of a test's own."""

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support import shards
from tests.support.partition_check import misplaced_rows
from tests.support.server import Server
from tests.support.shell import Shell, grow

_bucket_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """The shared server; it must still stop cleanly after everything tests did to it."""
    directory = tmp_path_factory.mktemp("server")
    arguments = ["--s3-domain", "s3.test"]
    if shards.IS_FOR_ALL:
        (directory / "zapfs.toml").write_text(f'metadata_url = "{shards.wiped_url("served")}"\n')
        arguments += ["--config", str(directory / "zapfs.toml")]
    shared = Server(directory / "data", dev=True, arguments=arguments)
    shared.start()
    try:
        yield shared
        assert shared.alive(), f"the server died under test:\n{shared.log_tail()}"
        shared.stop()
        if shards.IS_FOR_ALL:
            assert not misplaced_rows(shards.shared_url("served"))
    finally:
        shared.close()


@pytest.fixture
def own_server(tmp_path: Path) -> Iterator[Callable[..., Server]]:
    """Makes private servers, on `tmp_path`; all are ended after the test."""
    made: list[Server] = []

    def start(name: str = "data", **settings: Any) -> Server:
        made.append(Server(tmp_path / name, **({"dev": True} | settings)))
        return made[-1].start()

    yield start
    for one in made:
        one.close()


@pytest.fixture(scope="session")
def s3(server: Server) -> Any:
    """A boto3 client with default settings on the shared server."""
    return server.client()


@pytest.fixture
def bucket(s3: Any) -> str:
    """A new, empty bucket of the shared server."""
    name = f"bucket-{next(_bucket_numbers)}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def shell(server: Server, tmp_path: Path) -> Shell:
    """A shell with a home of its own."""
    return Shell(server, tmp_path)


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """Files of the sizes users have, in the shell's home."""
    return grow(tmp_path / "tree")
