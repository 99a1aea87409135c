"""One seed: the move to Vitess, the changes of its shards under load, and then the checks."""

import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import pairwise

from app.cli.serve.role_plan import GATEWAY
from app.core.cluster.state import FORMATS
from tests.chaos.cluster import checks
from tests.chaos.cluster.history import ABSENT, Kind, Operation, Outcome
from tests.chaos.cluster.run import make_bucket
from tests.chaos.cluster.storage import rows, stored
from tests.chaos.cluster.workload import Scene, Workload
from tests.chaos.resharding.background import SECONDS_MAX, Background, list_etags
from tests.chaos.resharding.clients import AlternatingClient, ExpiringClient, LedgerClient, RacingClient
from tests.chaos.resharding.installation import SHARDS, SOURCE_SHARD, Installation
from tests.support.partition_check import misplaced_rows
from tests.support.waiting import wait_until

_OLD_LEDGER = "old-ledger"
_NEW_BUCKETS = tuple(f"spread-{number:02}" for number in range(12))
_SOURCE = "old-source"
_TRANSIENT_ERRORS = ("ServiceUnavailable", "SlowDown", "ConditionalRequestConflict", "without response")
_SETTLE_SECONDS = 5.0  # a pause can begin after the command that causes it has returned


class Run:
    """Spreads its steps over this many ledger `writes`. `lanes`: the clients of each ledger bucket."""

    def __init__(self, installation: Installation, seed: int, writes: int, lanes: int) -> None:
        self._installation = installation
        self._cluster = installation.cluster
        self._vitess = installation.vitess
        self._background = Background(installation)
        self._seed = seed
        self._writes = writes
        self._lanes = lanes
        self._crashing = SHARDS[seed % len(SHARDS)]
        self._begun = time.monotonic()
        self._shared = Scene(self._cluster.gateways(), self._cluster.credentials, "")
        self._clients: list[AlternatingClient] = []
        self._ledgers: dict[str, list[LedgerClient]] = {shard: [] for shard in SHARDS}
        self._recorded: list[Scene] = []
        self._notifying: list[Scene] = []
        self._expiring: list[str] = []
        self._snapshotted: list[str] = []
        self._copy_targets: list[str] = []
        self._once_live: set[bytes] = set()

    def run(self) -> None:
        """Prints each step. Raises AssertionError."""
        self._prepare()
        workload = Workload(self._shared, [*self._clients])
        workload.start()
        try:
            self._change_shards()
            self._say(f"responses: {workload.stop()}; errors: {dict(self._errors())}")
        finally:
            self._shared.stop.set()
        self._check_clients()
        self._check_background()
        self._check_operation()
        unexpected = [kind for kind in self._errors() if not kind.endswith(_TRANSIENT_ERRORS)]
        assert not unexpected, unexpected
        self._say(f"seed {self._seed}: {self._written()} ledger writes, nothing lost, no stale read, a clean fsck")

    def _prepare(self) -> None:
        self._installation.start()
        for bucket in (_OLD_LEDGER, _SOURCE):
            make_bucket(self._cluster, bucket)
        self._background.fill(_SOURCE)
        self._say("the cluster runs on MariaDB")
        self._installation.move_to_vitess()
        self._say("the cluster runs on one shard of Vitess")
        wait_until(lambda: self._cluster.status()["formats"] == FORMATS, SECONDS_MAX, interval_s=1)
        for bucket in _NEW_BUCKETS:
            make_bucket(self._cluster, bucket)
        partitions = self._installation.partitions()
        assert not any(partitions[bucket] for bucket in (_OLD_LEDGER, _SOURCE)), partitions
        lower = [bucket for bucket in _NEW_BUCKETS if partitions[bucket] < 0x80]
        upper = [bucket for bucket in _NEW_BUCKETS if partitions[bucket] >= 0x80]
        self._assign(SHARDS[0], [*lower[:5], _OLD_LEDGER])
        self._assign(SHARDS[1], upper[:6])
        self._vitess.add_shards(SHARDS)

    def _assign(self, shard: str, buckets: list[str]) -> None:
        """Give each bucket of a future shard its part in the run."""
        racing, expiring, snapshotted, copy_target, *ledgers = buckets
        for bucket in ledgers:
            self._recorded.append(self._scene(bucket))
            self._ledgers[shard] += [
                LedgerClient(self._recorded[-1], f"{bucket}-{lane}", self._seed) for lane in range(self._lanes)
            ]
        self._clients += self._ledgers[shard]
        scene = self._scene(racing)
        self._recorded.append(scene)
        self._clients += [RacingClient(scene, f"{racing}-{number}", self._seed) for number in range(2)]
        self._notifying.append(scene)
        self._background.notify(racing)
        self._clients.append(ExpiringClient(self._scene(expiring), expiring, self._seed))
        self._background.expire(expiring)
        self._expiring.append(expiring)
        self._background.fill(snapshotted)
        self._background.delete_behind_snapshot(snapshotted)
        self._snapshotted.append(snapshotted)
        self._copy_targets.append(copy_target)

    def _scene(self, bucket: str) -> Scene:
        shared = self._shared
        return Scene(shared.gateways, shared.credentials, bucket, stop=shared.stop, wrong=shared.wrong)

    # The steps under load

    def _change_shards(self) -> None:
        vitess = self._vitess
        self._step(0.05, "no change", lambda: None)
        self._step(0.1, "start of the copy", partial(vitess.reshard_create, SOURCE_SHARD, SHARDS))
        self._step(0.1, "copy", vitess.reshard_wait_copied)
        self._step(0.3, "cut-over with an idle gateway", self._switch_with_idle_gateway, with_copy="cut-over")
        self._step(0.55, "reversed cut-over", self._reverse)
        self._step(0.65, "second cut-over", vitess.reshard_switch)
        self._step(0.75, f"crash of the primary of {self._crashing}", self._crash, with_copy="crash")
        self._step(0.85, "return of the crashed primary", partial(vitess.start_shard, self._crashing))
        self._step(0.9, "completion", self._complete)
        self._wait_for_writes(1.0)

    def _step(self, share: float, name: str, action: Callable[[], None], with_copy: str = "") -> None:
        """Act after this share of the writes, and print the longest time without an acknowledged write."""
        self._wait_for_writes(share)
        for bucket in self._copy_targets if with_copy else ():
            self._background.start_copy(_SOURCE, bucket, with_copy)
        self._once_live |= rows(self._cluster)[0]
        errors = self._errors()
        begun = time.monotonic()
        action()
        acted = time.monotonic()
        time.sleep(_SETTLE_SECONDS)
        settled = time.monotonic()
        ledgers = [ledger for shard in SHARDS for ledger in self._ledgers[shard]]
        wait_until(
            lambda: all(max(ledger.acknowledged[-1:], default=0) > settled for ledger in ledgers),
            SECONDS_MAX,
            describe=lambda: f"no writes after the {name}: {self._errors()} {self._shared.wrong}",
        )
        pauses = ", ".join(f"{shard} {self._longest_pause(shard, begun):.1f} s" for shard in SHARDS)
        self._say(f"{name} ({acted - begun:.1f} s): longest pause {pauses}; errors {dict(self._errors() - errors)}")

    def _switch_with_idle_gateway(self) -> None:
        gateways = self._shared.gateways
        assert isinstance(gateways, list)
        idle = gateways.pop()
        time.sleep(1)
        self._vitess.reshard_switch()
        time.sleep(_SETTLE_SECONDS)
        gateways.append(idle)

    def _reverse(self) -> None:
        self._check_reverse_replication()
        self._vitess.reshard_reverse()

    def _crash(self) -> None:
        self._vitess.crash_primary(self._crashing, tablet_too=True)
        self._vitess.emergency_reparent(self._crashing)

    def _complete(self) -> None:
        self._check_reverse_replication()
        self._vitess.reshard_complete()
        assert self._vitess.shards() == list(SHARDS)

    def _check_reverse_replication(self) -> None:
        """Equal keys on the two shards would have stopped it."""
        states = [(stream["state"], stream["message"]) for stream in self._installation.reverse_streams()]
        assert [state for state, _ in states] == ["Running"] * len(SHARDS), states

    def _wait_for_writes(self, share: float) -> None:
        while (written := self._written()) < share * self._writes:
            wait_until(lambda: self._written() > written, SECONDS_MAX, describe=self._errors, interval_s=0.5)

    def _longest_pause(self, shard: str, since: float) -> float:
        times = sorted(end for ledger in self._ledgers[shard] for end in ledger.acknowledged)
        return max(later - earlier for earlier, later in pairwise(times) if later > since)

    def _written(self) -> int:
        return sum(len(ledger.acknowledged) for shard in SHARDS for ledger in self._ledgers[shard])

    def _errors(self) -> Counter[str]:
        return sum((Counter(dict(client.errors)) for client in self._clients), Counter())

    def _say(self, line: str) -> None:
        print(f"{time.monotonic() - self._begun:5.0f} s {self._written():6} writes  {line}", flush=True)

    # The checks

    def _check_clients(self) -> None:
        for scene in self._recorded:
            for gateway in range(len(scene.gateways)):
                self._record_listing(scene, gateway)
            scene.history.save(self._installation.root / f"history-{scene.bucket}.jsonl")
            checks.explained(scene)
        unknown = sum(scene.history.count(Outcome.UNKNOWN) for scene in self._recorded)
        self._say(f"the histories of all keys are linearizable; {unknown} changes had an unknown outcome")

    def _record_listing(self, scene: Scene, gateway: int) -> None:
        """As a read of every key."""
        called = time.monotonic()
        etags = list_etags(self._cluster.raw(gateway), scene.bucket)
        for key in {*scene.history.by_key(), *etags}:
            value = scene.etags.value(etags[key]) if key in etags else ABSENT
            scene.history.add(Operation(key, Kind.READ, value, Outcome.OK, called, time.monotonic(), note="list"))

    def _check_background(self) -> None:
        self._background.check_originals(_SOURCE)
        self._background.check_copies()
        events = self._background.check_events(self._notifying)
        for bucket in self._expiring:
            self._background.check_expired(bucket)
        wait_until(lambda: not rows(self._cluster)[1], SECONDS_MAX, describe=lambda: "garbage remains", interval_s=1)
        freed = self._once_live - rows(self._cluster)[0]
        assert freed, "no chunk was freed"
        wait_until(lambda: not freed & stored(self._cluster).fragments.keys(), SECONDS_MAX, interval_s=1)
        for bucket in self._snapshotted:
            self._background.check_snapshot(bucket)
        found = stored(self._cluster)
        assert not found.missing(), f"{len(found.missing())} chunks are missing"
        self._say(
            f"copies, snapshots and expiry are right; {events} events arrived; {len(freed)} sampled blobs were "
            f"collected, {len(found.live)} are live, {len(found.unknown())} orphaned"
        )

    def _check_operation(self) -> None:
        installation = self._installation
        self._say(f"fsck: {installation.on_gateway('fsck').strip()}")
        assert not (misplaced := misplaced_rows(self._vitess.url())), misplaced
        health = self._cluster.status()["health"]
        self._say(f"verdict: {health['state']} {[condition['code'] for condition in health['conditions']]}")
        assert health["state"] != "critical", health
        self._say(f"logged by the gateways: {dict(installation.logged_problems())}")
        gateway = self._cluster.names(GATEWAY)[0]
        installation.stop_gateway(gateway)
        self._cluster.restart(gateway)
        self._cluster.wait_ready(gateway)
        installation.on_gateway("migrate")
        installation.on_gateway("database", "backup", "--to", str(installation.root / "sharded-backup"))
        self._background.check_copies()
