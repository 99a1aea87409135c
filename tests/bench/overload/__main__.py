"""Offers ZapFS and MinIO 1, 3 and 10 times their capacity. Requires root.

    python -m tests.bench.overload [--layouts server nodes] [--limits disks cpu link] [--stores zapfs minio]

The layouts are a server with four disks, and three machines of `zapfs node`. One resource of each machine is limited
at a time. The capacity is what a few clients complete under that limit. A full run takes several hours; the options
select a part. At the highest factor, the exit code is 1 if a request or the health check of ZapFS fails, and 3 if it
only misses a goal of speed. A full link has no goal of speed, because ZapFS does not limit uploads for it.

`up-mixed` adds slow clients to a burst. `--more slow` runs slow and fast clients without any limit.
"""

import argparse
import asyncio
import resource
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.bench import sandbox
from tests.bench.layouts.servers import minio_program
from tests.bench.machine import load_average, processor
from tests.bench.overload import burst, slow, stores, tools
from tests.bench.overload.burst import MIB, Outcome, Traffic
from tests.bench.overload.stores import Limit, Store
from tests.bench.overload_downloads import FORMS, LIMIT_MIB, measure_slow_downloads
from tests.chaos.upgrade.releases import unpack
from tests.scale.goals import report
from tests.support.slow_uploads import SlowUploads

MACHINES = {"server": 1, "nodes": 3}
PART_BYTES = 8 * MIB
SMALL_BYTES = 100 * 1024
CAPACITY_SECONDS = 10
COPY_SECONDS = 60  # of work for s5cmd, which is more than the longest wait for admission
COPY_FILES_MAX = 2_000
RATE_SHARE_MIN = 0.8
SENT_RATIO_MAX = 1.2
RECOVERY_SECONDS_MAX = 5
SLOW_SECONDS = 20
MIXED_SLOW_CLIENTS = 40
MIXED_BYTES_PER_S = 20 * 1024
SPEED_GOALS = (": rate", ": recovery", ": wait")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)

    def choice(name: str, *choices: str) -> None:
        parser.add_argument(name, nargs="*", choices=choices, default=list(choices))

    choice("--layouts", *MACHINES)
    choice("--limits", "disks", "cpu", "link")
    choice("--traffic", "up-spread", "up-one", "up-mixed", "down-spread", "down-one")
    choice("--more", "slow", "s5cmd", "deletions", "downloads")
    parser.add_argument("--stores", nargs="+", default=["zapfs", "minio"], help="also commits of ZapFS")
    parser.add_argument("--workers", nargs="+", type=int, default=[2, 8], help="of a server with limited disks")
    parser.add_argument("--factors", nargs="+", type=float, default=[1, 3, 10])
    parser.add_argument("--seconds", type=float, default=60, help="of each burst")
    parser.add_argument("--cores", type=float, default=0.25, help="of each machine, with limited CPU time")
    parser.add_argument("--logs", type=Path, help="a directory for the logs of the stores")
    return parser.parse_args()


def limits_of(options: argparse.Namespace, layout: str, workers: int) -> list[Limit]:
    disks = 4e6 if layout == "server" and workers <= 2 else 12e6
    amounts = {"disks": disks, "cpu": options.cores, "link": 12.5e6}
    names = options.limits if workers == options.workers[0] else [name for name in options.limits if name == "disks"]
    return [Limit(name, amounts[name]) for name in names]


def traffic_of(options: argparse.Namespace, store: Store, limit: Limit) -> dict[str, Traffic]:
    """Downloads are left out where only writes are limited."""
    size, clients = SMALL_BYTES if limit.resource == "cpu" else PART_BYTES, store.clients()
    kinds = {"up-one": Traffic("PUT", size, clients[:1])}
    if limit.resource == "disks":
        kinds["up-mixed"] = kinds["up-one"]
    if len(clients) > 1:
        kinds["up-spread"] = Traffic("PUT", size, clients)
    if len(clients) > 1 and limit.resource != "disks":
        kinds["down-one"] = Traffic("GET", PART_BYTES, clients[:1])
        kinds["down-spread"] = Traffic("GET", PART_BYTES, clients)
    return {name: traffic for name, traffic in kinds.items() if name in options.traffic}


def misses_of(limit: Limit, traffic: Traffic, outcome: Outcome, best_rate: float, alarms: int) -> Iterator[str]:
    is_link = limit.resource == "link"
    # Of hundreds of connections on a full link, TCP can starve one until it counts as stalled.
    expected = {"200", "503 SlowDown", *(["400 RequestTimeout"] if is_link else [])}
    goals = {
        "rate": is_link or traffic.method == "GET" or outcome.rate >= RATE_SHARE_MIN * best_rate,
        "failed requests": set(outcome.results) <= expected,
        "failed reads": not outcome.reads[False],
        "health": not (alarms or outcome.unready or outcome.critical),
        "recovery": is_link or outcome.recovery_s <= RECOVERY_SECONDS_MAX,
    }
    return (goal for goal, is_met in goals.items() if not is_met)


def offer(store: Store, traffic: Traffic, rate: float, seconds: float, *, is_mixed: bool) -> Outcome:
    """One burst. If it `is_mixed`, slow uploads begin first, and outlast it."""
    with SlowUploads(traffic.clients[0], f"{burst.BUCKET}/slow") as beside:
        for _ in range(MIXED_SLOW_CLIENTS if is_mixed else 0):
            beside.begin(2 * PART_BYTES, MIXED_BYTES_PER_S)
        outcome = asyncio.run(burst.offer(store, traffic, rate, seconds))
        outcome.results.update(f"slow client: {result}" for result in beside.results if result != 200)
        return outcome


def run_limit(options: argparse.Namespace, root: Path, store: Store, limit: Limit) -> Iterator[str]:
    """Print the results under one limit, and yield the goals that are missed."""
    for name, traffic in traffic_of(options, store, limit).items():
        connections = (3 if traffic.size > MIB else 16) * len(traffic.clients)
        capacity = asyncio.run(burst.capacity(traffic, CAPACITY_SECONDS, connections))
        rates = [capacity]
        print(f"  {limit}, {name}: capacity {capacity:.2f}/s", flush=True)
        for factor in options.factors:
            known = len(store.alarms())
            outcome = offer(store, traffic, factor * capacity, options.seconds, is_mixed=name == "up-mixed")
            alarms = store.alarms()[known:]
            rates.append(outcome.rate)
            print(
                f"    x{factor:g}: {describe(outcome, max(rates), len(alarms))}",
                *alarms[:3],
                sep="\n      ",
                flush=True,
            )
            if factor == max(options.factors):
                misses = misses_of(limit, traffic, outcome, max(rates), len(alarms))
                yield from (f"{limit}, {name}: {goal}" for goal in misses)
        if name == "up-one" and "s5cmd" in options.more:
            count = min(COPY_FILES_MAX, round(COPY_SECONDS * capacity))
            copied = tools.copy_with_s5cmd(store, root / "files", count, traffic.size)
            print(f"    s5cmd of {count} files: exit code {copied.exit_code}, {copied.sent_ratio:.2f} times the bytes")
            if copied.exit_code or copied.sent_ratio > SENT_RATIO_MAX:
                yield f"{limit}: s5cmd"


def describe(outcome: Outcome, best_rate: float, alarms: int) -> str:
    return (
        f"{outcome.rate:.2f}/s ({outcome.rate / best_rate:.0%} of the best); {dict(outcome.results)}; "
        f"{outcome.reads[False]} of {outcome.reads.total()} reads failed, "
        f"the slowest took {outcome.slowest_read_s:.1f} s; "
        f"{alarms} alarms, {outcome.unready} unready, {outcome.critical} critical, {sorted(outcome.conditions)}; "
        f"normal after {outcome.recovery_s:.1f} s"
    )


def run_store(options: argparse.Namespace, root: Path, name: str, layout: str, workers: int) -> Iterator[str]:
    print(f"{name}, {layout}" + ("" if name == "minio" else f", {workers} workers"), flush=True)
    with stores.site(root, MACHINES[layout]) as (links, machines):
        if name == "minio":
            store = stores.minio(links, machines)
        elif name == "zapfs":
            store = stores.zapfs(links, machines, workers)
        else:
            (root / "program").mkdir()
            store = stores.zapfs(links, machines, workers, unpack(name, root / "program"))
        burst.prepare(store, PART_BYTES)
        if "slow" in options.more and workers == options.workers[0]:
            for title, scenario in slow.SCENARIOS.items():
                outcome = slow.run(store, scenario, SLOW_SECONDS)
                print(f"  {title}: {outcome}", flush=True)
                yield from (f"{title}: {goal}" for goal in outcome.misses())
        for limit in limits_of(options, layout, workers):
            with store.limited(limit):
                yield from run_limit(options, root, store, limit)
        if "deletions" in options.more and workers == options.workers[0]:
            results = tools.delete_in_bulk(store)
            print(f"  {tools.DELETIONS} concurrent DeleteObjects: {dict(results)}", flush=True)
            if results["partial"] or not results["complete"]:
                yield "bulk deletions"
        if options.logs:
            for machine in machines:
                shutil.copy(machine.root / "log", options.logs / f"{name}-{layout}-{workers}-{machine.root.name}.log")


def main() -> None:
    options = parse_options()
    if "minio" in options.stores:
        minio_program()
    root = sandbox.enter()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    print(f"{processor()}; load average {load_average()}")
    missed = []
    for layout in options.layouts:
        for name in options.stores:
            has_choice = layout == "server" and name != "minio" and "disks" in options.limits
            for workers in options.workers if has_choice else options.workers[:1]:
                found = list(run_store(options, root / f"{name}-{layout}-{workers}", name, layout, workers))
                missed += [f"{layout}, {workers} workers, {goal}" for goal in found if name == "zapfs"]
                shutil.rmtree(root / f"{name}-{layout}-{workers}")
    for disks in LIMIT_MIB if "downloads" in options.more else ():
        for form in FORMS:
            result = measure_slow_downloads(root / f"downloads-{disks}-{form}", disks, form)
            print(result, flush=True)
            missed += [] if result.meets_goal else [f"slow downloads, {disks} disks, {result.form}"]
    code = report(missed)
    sys.exit(code if all(line.endswith(SPEED_GOALS) for line in missed) else 1)


if __name__ == "__main__":
    main()
