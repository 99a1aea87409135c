"""MariaDB 11.8 and Galera from Debian 13's packages, on Debian 12. Nothing is installed. Needs root.

`python -m tests.support.cluster.debian_13 COMMAND...` runs a command with them.
"""

import os
import sys

from deploy.debian_archive import DEBIAN_13, DebianArchive
from tests.support.fetched import fetched_once

_PACKAGES = ("mariadb-server", "mariadb-backup", "galera-4", "iptables")  # ours would crash with the newer libxtables
_OVERLAY = 'mount -t overlay overlay -o "ro,lowerdir=$0/usr:/usr" /usr && exec "$@"'


def with_mariadb_11_8() -> tuple[str, ...]:
    """A command prefix. The command and its children see Debian 13's programs and libraries in /usr."""
    with fetched_once("debian-13-programs") as (place, is_complete):
        if not is_complete:
            DebianArchive(place, DEBIAN_13).unpack(_PACKAGES, place / "root", with_dependencies=True)
    return "unshare", "--mount", "sh", "-c", _OVERLAY, str(place / "root")


if __name__ == "__main__":
    os.execvp("unshare", [*with_mariadb_11_8(), *sys.argv[1:]])
