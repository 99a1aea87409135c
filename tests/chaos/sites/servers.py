"""The servers that a batch of seeds shares. Each seed has its own buckets, remotes and tier."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from botocore.config import Config

from app.cli.admin.client import AdminClient, AdminCredentials
from tests.support.minio.minio_server import ROOT_KEYS, MinioServer
from tests.support.server import DEVELOPMENT, ROOT, Server
from tests.support.wire.signer import Credentials

_ONE_ATTEMPT = Config(retries={"total_max_attempts": 1}, max_pool_connections=64, read_timeout=120)
_SHORT_DAYS = {"ZAPFS_LIFECYCLE_DAY_S": "2", "ZAPFS_LIFECYCLE_TRANSITION_BYTES_MIN": "0"}


class Site(NamedTuple):
    """The clients of one server. `admin`: None for MinIO."""

    s3: Any
    port: int
    keys: Credentials
    admin: AdminClient | None = None


class Sites(NamedTuple):
    """The servers of a scenario. `main` is the site under test; `other` and `minio` are its remotes."""

    main: Site
    other: Site
    minio: Site


def site_of(server: Server) -> Site:
    """The clients of a running ZapFS."""
    admin = AdminClient(server.console, AdminCredentials(DEVELOPMENT.access_key, DEVELOPMENT.secret_key), "us-east-1")
    return Site(server.client(config=_ONE_ATTEMPT), server.s3_port, DEVELOPMENT, admin)


@contextmanager
def started(root: Path, source: Path = ROOT) -> Iterator[Sites]:
    """Start all sites. `source`: the checkout whose servers are run."""
    environment = {**_SHORT_DAYS, "PYTHONPATH": str(source)}
    with (
        MinioServer(root / "minio") as minio,
        Server(root / "main", dev=True, environment=environment, cwd=source) as main,
        Server(root / "other", workers=1, dev=True, environment=environment, cwd=source) as other,
    ):
        yield Sites(site_of(main), site_of(other), Site(minio.client(config=_ONE_ATTEMPT), minio.port, ROOT_KEYS))
