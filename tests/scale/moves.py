"""Measures what it costs to ask where the other fragments are before a moved one is deleted.

python -m tests.scale.moves [--blobs 5000] [--disks 5] [--data 2] [--parity 2] [--fragment-kib 100] [--rounds 3]

Each kind of move runs with and without that check, in turns, limited by simulated hard disks or by the processor.
Exits with 3 if the check lowers a rate below its bound. Needs an idle machine.
"""

import argparse
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median
from unittest.mock import patch

from app.core.placement.cluster_map import DRAINING, Layout, fragment_index
from app.core.placement.group_assignment import next_epoch
from app.services.healing import moves
from tests.scale import goals
from tests.scale.healing import MEMORY, Result, Server, Shape

RATIO_MIN = {"to an empty disk": 0.8, "two changes": 0.7, "exchange": 0.5}
"""Fragments that must move together are handled apart from their neighbors; in an exchange, that is all of them."""


def delete_unchecked(self, verified, failed):
    by_source = defaultdict(list)
    for move in verified:
        by_source[move.source].append(move)
    return [move for number, each in by_source.items() for move in self._delete_on(number, each)]


def begin_replacement(server: Server) -> None:
    server.replace_disk(3, DRAINING)


def begin_two_changes(server: Server) -> None:
    """A disk is added, and another one is drained before anything has moved."""
    first, new = server.placement.devices[1], server.shape.disks + 1
    on_one_host = {number: replace(one, node_id=first.node_id) for number, one in server.placement.devices.items()}
    server.placement = replace(server.placement, devices=on_one_host)
    for device in (replace(first, number=new, device_id=f"{new:032x}"), replace(first, state=DRAINING)):
        devices = {**server.placement.devices, device.number: device}
        server.placement = next_epoch(replace(server.placement, devices=devices))
    server.restart()


def begin_exchange(server: Server) -> None:
    """Two disks take each other's places in all groups."""
    before, width, swapped = server.placement, server.profile.width, {1: 2, 2: 1}
    groups = tuple(tuple(swapped.get(number, number) for number in homes) for homes in before.current.maps[width])
    server.placement = replace(
        before,
        current=Layout(before.current.epoch + 1, {width: groups}),
        previous=before.current,
        pending={width: frozenset(range(before.groups))},
    )
    server.restart()


KINDS = {"to an empty disk": begin_replacement, "two changes": begin_two_changes, "exchange": begin_exchange}


def count_misplaced(server: Server) -> int:
    return sum(
        server.placement.homes(name.blob_id)[fragment_index(name.blob_id)] != number
        for number, device in server.devices.items()
        for name in device.list_fragments(b"", None, b"", server.shape.blobs)
    )


def measure(shape: Shape, begin: Callable[[Server], None], *, waits: bool, is_checked: bool) -> Result:
    """Uses a new store, because an earlier move sorts the fragments in a way that favors the next one."""
    with tempfile.TemporaryDirectory(dir=MEMORY) as root, ExitStack() as stack:
        server = Server(Path(root), shape, stack, waits=waits)
        begin(server)
        fragments = count_misplaced(server)

        def move() -> None:
            while server.healing.work()[1].done < fragments:
                server.rebalance_turn()

        if not is_checked:
            stack.enter_context(patch.object(moves.SafeMoves, "delete", delete_unchecked))
            stack.enter_context(patch.object(moves, "_moving_indexes", lambda *_: defaultdict(set)))
        return server.measure(move, fragments)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for field, default in {**Shape._field_defaults, "rounds": 3}.items():
        parser.add_argument("--" + field.replace("_", "-"), type=int, default=default)
    options = vars(parser.parse_args())
    rounds, shape, missed = options.pop("rounds"), Shape(**options), []
    print(f"{shape}\nrate with the check, relative to the rate without it; goal >= {RATIO_MIN}")
    for limit in ("hard disks", "processor"):
        for name, begin in KINDS.items():
            run = partial(measure, shape, begin, waits=limit == "hard disks")
            ratios = [run(is_checked=True).rate / run(is_checked=False).rate for _ in range(rounds)]
            print(f"{limit:12}{name:18}{median(ratios):5.2f}  ({min(ratios):.2f} to {max(ratios):.2f})", flush=True)
            missed += [f"{limit}, {name}"] * (median(ratios) < RATIO_MIN[name])
    return goals.report(missed)


if __name__ == "__main__":
    sys.exit(main())
