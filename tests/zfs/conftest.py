"""OpenZFS takes long to build: the tests run only when they are named, as `make zfs` does."""

import compileall
import itertools
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.chaos.upgrade import releases
from tests.support.server import ROOT
from tests.zfs.guest import Guest

_PROPERTIES = "-O compression=lz4 -O atime=off -O xattr=sa"
_numbers = itertools.count()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """None leaves the decision to others."""
    return None if any("tests/zfs" in argument for argument in config.args) else True


@pytest.fixture(scope="module")
def release_0_5_0(tmp_path_factory: pytest.TempPathFactory) -> Path:
    tree = tmp_path_factory.mktemp("release")
    releases.unpack(releases.COMMITS["0.5.0"], tree)
    shutil.rmtree(tree / "tests")  # it would hide the scenarios
    return tree


@pytest.fixture(scope="module")
def guest(tmp_path_factory: pytest.TempPathFactory, release_0_5_0: Path) -> Iterator[Guest]:
    """With the pool `tank`."""
    for sources in (ROOT / "app", ROOT / "roles", ROOT / "tests/support", release_0_5_0):
        compileall.compile_dir(sources, quiet=1)  # the guest is slow, and cannot keep what it compiles
    guest = Guest(tmp_path_factory.mktemp("guest"), [release_0_5_0])
    try:
        guest.boot()
        guest.run(f"zpool create -o ashift=12 {_PROPERTIES} tank /dev/vda1")
        yield guest
    finally:
        guest.cut_power()


@pytest.fixture
def dataset(guest: Guest) -> Iterator[Callable[..., str]]:
    """Creates a dataset with the given properties, and returns its directory."""
    names = []

    def create(*properties: str) -> str:
        names.append(f"tank/{next(_numbers)}")
        guest.run(f"zfs create {' '.join(f'-o {each}' for each in properties)} {names[-1]}")
        return f"/{names[-1]}"

    yield create
    for name in names:
        guest.run(f"zfs destroy -r {name}")
