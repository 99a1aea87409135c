"""The programs of a Kubernetes cluster. They are downloaded into the cache directory of the tests, not installed."""

import subprocess
from pathlib import Path
from typing import Final

from tests.support.fetched import fetch_from_conda_forge, fetched_once

SERVER: Final = "kubernetes-server ==1.34.3"
ETCD: Final = "etcd ==3.4.16"
_OTHERS: Final = (
    "kubernetes-node ==1.34.3",
    "kubernetes-client ==1.34.3",
    "kubernetes-helm ==4.2.0",
    "coredns ==1.8.4",
)
_DEBIAN: Final = ("containerd", "containernetworking-plugins", "catatonit")


def debian_root() -> Path:
    """The unpacked Debian packages. Installing containerd would start it as a service."""
    with fetched_once("kubernetes-runtime") as (place, complete):
        if not complete:
            subprocess.run(["apt-get", "download", *_DEBIAN], cwd=place, check=True)
            for package in place.glob("*.deb"):
                subprocess.run(["dpkg-deb", "--extract", package, place], check=True)
    return place


def search_path() -> str:
    """A PATH with all of the programs, and with the system's."""
    folders = [fetch_from_conda_forge(package) / "bin" for package in (SERVER, ETCD, *_OTHERS)]
    return ":".join([*map(str, folders), str(debian_root() / "usr/bin"), "/usr/sbin", "/usr/bin", "/sbin", "/bin"])
