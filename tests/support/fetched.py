"""Programs that Debian does not have. Each is downloaded once, into the cache directory of the tests."""

import asyncio
import fcntl
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from deploy.needs import cache_directory
from tests.support.environment import user_proxies
from tests.support.namespaces import outer_network


@contextmanager
def fetched_once(name: str) -> Iterator[tuple[Path, bool]]:
    """A directory in the cache, and whether an earlier download into it was completed."""
    place = cache_directory() / name
    place.mkdir(parents=True, exist_ok=True)
    with (place / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # other processes of the tests want it too
        with user_proxies(), outer_network():
            yield place, (place / "complete").exists()
        (place / "complete").touch()


@cache
def fetch_from_conda_forge(package: str) -> Path:
    """Where a package, such as "vault ==2.0.1", is with its programs in `bin`."""
    with fetched_once(re.sub(" =+", "-", package)) as (place, complete):
        if not complete:
            with ThreadPoolExecutor(1) as pool:  # Playwright runs an event loop in this thread
                pool.submit(asyncio.run, _install(package, place)).result()
    return place


async def _install(package: str, place: Path) -> None:
    import rattler

    cache_dir = place / "cache"
    machine = [each.into_generic() for each in rattler.VirtualPackage.detect()]
    gateway = rattler.Gateway(cache_dir=cache_dir)
    records = await rattler.solve(["conda-forge"], [package], gateway=gateway, virtual_packages=machine)
    await rattler.install(records, place, cache_dir=cache_dir, show_progress=False)
