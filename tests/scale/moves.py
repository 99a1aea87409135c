"""Measures what it costs to ask where the other fragments are before a moved one is deleted.

python -m tests.scale.moves [--blobs 5000] [--disks 5] [--data 2] [--parity 2] [--fragment-kib 100] [--rounds 3]

Each kind of move runs with and without that check, in turns, limited by simulated hard disks or by the processor.
Exits with 3 if the check lowers a rate by more than a fifth. Needs an idle machine.
"""

import argparse
import sys
import tempfile
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from statistics import median
from unittest.mock import patch

from app.core import limits
from app.core.placement.cluster_map import DRAINING, Layout
from app.services.healing import moves
from tests.scale import goals
from tests.scale.healing import Server, Shape

RATIO_MIN = 0.8


def delete_unchecked(self, verified):
    by_source = defaultdict(list)
    for move in verified:
        by_source[move.source].append(move)
    return [move for number, each in by_source.items() for move in self._delete_on(number, each)]


def rate_of_swap(server: Server, one: int, other: int, *, is_checked: bool) -> float:
    """Two disks take each other's places."""
    before, width, swapped = server.placement, server.profile.width, {one: other, other: one}
    groups = tuple(tuple(swapped.get(number, number) for number in homes) for homes in before.current.maps[width])
    server.placement = replace(
        before, current=Layout(before.current.epoch + 1, {width: groups}), previous=before.current
    )
    server.restart()
    fragments = sum(server.devices[number].stats().blobs for number in swapped)

    def move() -> None:
        while server.healing.work()[1].done < fragments:
            assert server.healing.rebalance_turn()

    with ExitStack() as stack:
        stack.enter_context(patch.object(limits, "HEAL_EPOCH_SETTLE_SECONDS", 0))
        if not is_checked:
            stack.enter_context(patch.object(moves.SafeMoves, "delete", delete_unchecked))
            stack.enter_context(patch.object(moves, "_moving_indexes", lambda *_: defaultdict(set)))
        return server.measure(move, fragments).rate


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for field, default in {**Shape._field_defaults, "rounds": 3}.items():
        parser.add_argument("--" + field.replace("_", "-"), type=int, default=default)
    options = vars(parser.parse_args())
    rounds, shape, missed = options.pop("rounds"), Shape(**options), []
    print(f"{shape}\nrate with the check, relative to the rate without it; goal >= {RATIO_MIN}")
    for limit in ("hard disks", "processor"):
        with tempfile.TemporaryDirectory() as root, ExitStack() as stack:
            server = Server(Path(root), shape, stack, waits=limit == "hard disks")
            server.drain(3, server.replace_disk(3, DRAINING))
            for name, disks in {"to an empty disk": (3, shape.disks + 1), "exchange": (1, 2)}.items():
                ratios = [
                    rate_of_swap(server, *disks, is_checked=True) / rate_of_swap(server, *disks, is_checked=False)
                    for _ in range(rounds)
                ]
                print(f"{limit:12}{name:18}{median(ratios):5.2f}  ({min(ratios):.2f} to {max(ratios):.2f})", flush=True)
                missed += [f"{limit}, {name}"] * (median(ratios) < RATIO_MIN)
    return goals.report(missed)


if __name__ == "__main__":
    sys.exit(main())
