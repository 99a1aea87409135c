"""ZapFS beside other S3 stores of this machine, measured in turn.

    python -m tests.bench.peers [--rounds 3] [--seconds 2] [--only "GET 4 KiB"] [--store Ceph] [--workers 2]

A store takes part when its program is on the PATH. The data of all is on one disk, below /var/tmp.
"""

import argparse
import contextlib
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.bench.crew import Score, Shot, processes_for
from tests.bench.machine import load_average, processor
from tests.bench.stores import KEYS, KINDS, Kind, NotStarted, Peer, running
from tests.bench.turns import STEPS, Found, Side, in_turn
from tests.support.server import Server
from tests.support.wire.connection import Closed

OURS = "ZapFS"
REFUSALS_MAX = 2


class Guest(Side):
    """Another store. A round with a wrong response is reported and left out, and after two of them the step."""

    def __init__(self, kind: Kind, peer: Peer, seconds: float) -> None:
        self.kind = kind
        self._refused: Counter[object] = Counter()
        super().__init__(peer, seconds)

    def measured(self, shot: Shot) -> Score:
        """As of any side; nothing for a wrong response."""
        step = (shot.method, shot.connections, *shot.targets[:1])
        if self._refused[step] < REFUSALS_MAX:
            try:
                return super().measured(shot)
            except RuntimeError as error:
                self._refused[step] += 1
                reason = str(error).strip().splitlines()[-1]
                print(f"{self.kind.name} refuses a {shot.method}: {reason[:300]}", flush=True)
        return Score(0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0, 0, (0,) * processes_for(shot.connections))


def guests(kinds: Sequence[Kind], root: Path, seconds: float, stack: contextlib.ExitStack) -> list[Guest]:
    """The stores that this machine has, started until the stack is closed; a line for each that takes no part."""

    def started(kind: Kind) -> Guest | None:
        if missing := kind.missing():
            print(f"{kind.name} takes no part: {', '.join(missing)} not found on the PATH", flush=True)
            return None
        try:
            return Guest(kind, stack.enter_context(running(kind, root / kind.name)), seconds)
        except (NotStarted, AssertionError, Closed, OSError) as error:
            print(f"{kind.name} takes no part: {error or 'it does not keep what it is given'}", flush=True)
            return None

    with ThreadPoolExecutor(len(kinds)) as pool:
        return [guest for guest in pool.map(started, kinds) if guest is not None]


def tables(kinds: Sequence[Kind], found: Iterator[tuple[str, list[Found]]]) -> Iterator[str]:
    """Speed as it is measured, then CPU and the slowest requests. `found`: ours first, then that of each kind."""
    head = f"| {OURS} | {' | '.join(kind.name for kind in kinds)} |"
    rule = f"|---{'|---' * (1 + len(kinds))}|"
    everything = []
    yield f"| requests per second {head} relative to the fastest | relative to the fastest that syncs |"
    yield f"{rule}---|---|"
    synced = " | ".join("yes" if kind.syncs else "no" for kind in kinds)
    yield f"| syncs before it responds | yes | {synced} | | |"
    for name, (ours, *others) in found:
        everything.append((name, [ours, *others]))
        syncing = [other for kind, other in zip(kinds, others, strict=True) if kind.syncs]
        cells = [*(_shown(one.rate) for one in (ours, *others)), _beside(ours, others), _beside(ours, syncing)]
        yield f"| {name} | {' | '.join(cells)} |"
    for title, figure in (
        ("CPU per request, µs", lambda one: one.cpu_us),
        ("p99 latency, ms", lambda one: one.p99_s * 1000),
    ):
        yield from ("", f"| {title} {head}", rule)
        for name, row in everything:
            yield f"| {name} | {' | '.join(_shown(figure(one)) for one in row)} |"


def _shown(figure: float) -> str:
    """Nothing for a request that was refused."""
    return "" if not figure else f"{figure:.1f}" if figure < 10 else f"{figure:,.0f}"


def _beside(ours: Found, others: Sequence[Found]) -> str:
    fastest = max((other.rate for other in others), default=0)
    return f"{ours.rate / fastest:.2f}" if fastest else ""


def main() -> None:
    """Print the tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0)
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--only", action="append", choices=[*STEPS], help="can be repeated")
    parser.add_argument("--store", action="append", choices=[kind.name for kind in KINDS], help="can be repeated")
    options = parser.parse_args()
    asked = [kind for kind in KINDS if not options.store or kind.name in options.store]
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory, contextlib.ExitStack() as stack:
        root = Path(directory)
        others = guests(asked, root, options.seconds, stack)
        if not others:
            return
        ours = stack.enter_context(Server(root / "zapfs", workers=options.workers, credentials=KEYS))
        sides = [Side(ours, options.seconds), *others]
        print(f"{processor()}, load {load_average()}, {options.workers} workers of {OURS}")
        found = in_turn(sides, options.only or [*STEPS], options.rounds)
        for line in tables([guest.kind for guest in others], found):
            print(line, flush=True)


if __name__ == "__main__":
    main()
