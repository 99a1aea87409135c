"""The shared server and its clients, and a second server whose buckets can be public."""

import itertools
import json
from collections.abc import Iterator
from typing import Any

import pytest
from botocore.config import Config

from tests.support.server import Server
from tests.support.server_fixtures import bucket, own_server, s3, server, shell, tree

__all__ = ["bucket", "own_server", "s3", "server", "shell", "tree"]

_public_bucket_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def public(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A server whose buckets may be opened to the public, and are sites under site.test."""
    arguments = ["--website-domain", "site.test", "--block-public-access", "false"]
    with Server(tmp_path_factory.mktemp("public") / "data", dev=True, arguments=arguments) as server:
        yield server


@pytest.fixture(scope="session")
def client(public: Server) -> Any:
    return public.client()


@pytest.fixture(scope="session")
def signer(public: Server) -> Any:
    """A client that signs forms by version 4; by default they are still signed by version 2."""
    return public.client(config=Config(signature_version="s3v4"))


@pytest.fixture
def public_bucket(client: Any) -> str:
    """A new bucket everybody may read."""
    name = f"public-{next(_public_bucket_numbers)}"
    client.create_bucket(Bucket=name)
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{name}/*"}
    listing = statement | {"Action": "s3:ListBucket", "Resource": f"arn:aws:s3:::{name}"}
    policy = {"Version": "2012-10-17", "Statement": [statement, listing]}
    client.put_bucket_policy(Bucket=name, Policy=json.dumps(policy))
    return name
