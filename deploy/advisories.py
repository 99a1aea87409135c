"""Reports why a new release is due: `python -m deploy.advisories [BILL...]`. See docs/internals/packaging.md.

It checks the pins of this checkout, and the given bills of materials. It uses no library, because pip-audit would add
many pins for one request.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import tomllib
import urllib.request
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from functools import cache
from http.client import HTTPException
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from deploy.deb import ROOT
from deploy.debian_archive import DEBIAN_12, DebianArchive

PYTHON_FIXES_END: Final = date(2028, 6, 30)
"""The last day of Debian 12's long-term support."""
_NOTICE: Final = timedelta(days=180)  # to release with a newer Python, and for users to upgrade
_TIMEOUT_S: Final = 60


class Package(NamedTuple):
    name: str
    version: str


def pins() -> list[Package]:
    """The libraries of the server, with those of its extras."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    lines = chain((ROOT / "requirements.txt").read_text().splitlines(), *extras.values())
    return [Package(*line.lower().replace("_", "-").split("==")) for line in lines if "==" in line]


def components(bill: Path, kind: str) -> list[Package]:
    """Those with this type of package URL. ZapFS itself is in no index."""
    listed = json.loads(bill.read_text())["components"]
    chosen = [each for each in listed if each["purl"].startswith(f"pkg:{kind}/") and each["name"] != "zapfs"]
    return [Package(each["name"], each["version"]) for each in chosen]


@cache
def advisories(index: str, package: Package) -> list[str]:
    """One line for each that is in force. A failed lookup is a finding too."""
    subject = f"{package.name} {package.version}"
    try:
        url = f"{index}/{package.name}/{package.version}/json"
        with urllib.request.urlopen(url, timeout=_TIMEOUT_S) as response:  # noqa: S310 -- the maintainer's choice
            known = json.load(response)["vulnerabilities"]
    except (OSError, HTTPException, ValueError, KeyError) as error:
        return [f"{subject} could not be checked at {index}: {error!r}. Run the check again"]
    return [
        f"{subject} has the advisory {each['id']}. Fixed in: {', '.join(each['fixed_in']) or 'no version yet'}"
        for each in known
        if not each.get("withdrawn")
    ]


def debian_updates(packages: list[Package]) -> Iterator[str]:
    """Debian changes a package of a stable release only to fix it. Raises CalledProcessError."""
    if not packages:
        return
    with tempfile.TemporaryDirectory() as work:
        archive = DebianArchive(Path(work), DEBIAN_12)
        for name, version in packages:
            newest = archive.version(name)
            compare = ("dpkg", "--compare-versions", version, "ge", newest)
            if subprocess.run(compare, check=False).returncode:  # noqa: S603 -- Debian's program
                yield f"{name} {version} is outdated. Debian has {newest}, which a new release would include"


def findings(bills: list[Path], index: str, today: date) -> Iterator[str]:
    if today >= PYTHON_FIXES_END - _NOTICE:
        yield f"Debian 12 gets no fixes after {PYTHON_FIXES_END}. Base the package and the images on a later Debian"
    for package in pins():
        yield from (f"pins: {line}" for line in advisories(index, package))
    for bill in bills:
        for package in components(bill, "pypi"):
            yield from (f"{bill.name}: {line}" for line in advisories(index, package))
        yield from (f"{bill.name}: {line}" for line in debian_updates(components(bill, "deb")))


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bills", nargs="*", type=Path, metavar="BILL", help="a .cdx.json file of a release")
    parser.add_argument("--index", default="https://pypi.org/pypi", help="PyPI's JSON API, or a mirror of it")
    options = parser.parse_args(arguments)
    count = 0
    for finding in findings(options.bills, options.index, datetime.now(UTC).date()):
        sys.stdout.write(f"{finding}\n")
        count += 1
    sys.stdout.write(f"Findings: {count}. Checked: {', '.join(['the pins', *(bill.name for bill in options.bills)])}\n")
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
