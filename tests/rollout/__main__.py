"""Hosts to try something by hand:

python -m tests.rollout up NAME 3 --disks 1       boots three hosts, 10.77.0.11 to 13, with a blank disk each
python -m tests.rollout up NAME 1 --fresh 13      boots a host with Debian 12 or 13, without Python and MariaDB
python -m tests.rollout apt NAME h1 install ufw   downloads what that command of apt-get will need on the host
python -m tests.rollout in NAME COMMAND...        runs a command of this machine in their network
python -m tests.rollout ssh NAME h1 [COMMAND]     root's shell on a host
python -m tests.rollout kill|start|stop NAME h1   a power cut; booting again; an orderly end
python -m tests.rollout down NAME                 removes all of it
"""

import argparse
import os
import sys

from tests.rollout import debian
from tests.rollout.hosts import USER, Run


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="tests.rollout", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("verb", choices=["up", "in", "apt", "ssh", "kill", "start", "stop", "down"])
    parser.add_argument("name")
    parser.add_argument("--disks", type=int, default=0)
    parser.add_argument("rest", nargs=argparse.REMAINDER)
    given = parser.parse_args()
    if given.verb == "up":
        up(given.name, given.rest)
        return
    run = Run.existing(given.name)
    if given.verb == "down":
        run.remove()
    elif given.verb == "in":
        os.execvp("nsenter", [*run.inside, *given.rest])
    else:
        host = next(host for host in run.hosts if host.name == given.rest[0])
        if given.verb == "ssh":
            os.execvp("nsenter", [*run.inside, "ssh", *run.ssh_options, f"root@{host.address}", *given.rest[1:]])
        if given.verb == "apt":
            host.download(*given.rest[1:])
            return
        getattr(host, given.verb)()
        if given.verb == "start":
            run.wait([host])


def up(name: str, rest: list[str]) -> None:
    """Prints what reaches the hosts."""
    parser = argparse.ArgumentParser()
    parser.add_argument("count", type=int)
    parser.add_argument("--disks", type=int, default=0)
    parser.add_argument("--fresh", type=int, choices=debian.SUITES)
    given = parser.parse_args(rest)
    system = {12: debian.FRESH_12, 13: debian.FRESH_13, None: debian.PREPARED}[given.fresh]
    run = Run(name)
    for host in run.boot(given.count, disks=given.disks, system=system):
        sys.stdout.write(f"{host.name} {host.address} {' '.join(host.disks)}\n")
    options = " ".join(run.ssh_options)
    sys.stdout.write(f"python -m tests.rollout in {name} ssh {options} {USER}@10.77.0.11\n")


if __name__ == "__main__":
    main()
