"""One seed: one fault of one machine under load, its end, and then the checks."""

import random
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import pairwise, product

from app.cli.admin.client import RequestRefused
from app.cli.serve.role_plan import GATEWAY, MANAGER
from app.cli.serve.role_processes import is_ready
from app.core.database_members import exclusions
from app.core.sick_members import Symptom, describe_symptom
from tests.chaos.cluster import checks
from tests.chaos.cluster.run import make_bucket
from tests.chaos.cluster.workload import Client, Scene, Workload
from tests.chaos.database.clients import ConditionalClient
from tests.chaos.sick.faults import FAULTS
from tests.chaos.sick.machines import Machines
from tests.chaos.sick.traffic import TRAFFIC
from tests.support.cluster.routed_links import RoutedLinks
from tests.support.waiting import wait_until

CASES = list(product(("follower", "writer"), FAULTS))
RESUMED_SECONDS_MAX = 20.0
RATIO_MIN = 0.7
SECONDS_MAX = 180.0
_RATE_SECONDS = 12.0
_PAUSE_SECONDS = 3.0  # a client that waits for longer is not being served
_CYCLE_SECONDS = 0.4
_HIDDEN_WHEN_IDLE = ("starvation",)  # an excluded machine has little to do
_SYMPTOMS = {
    "mtu": {Symptom.MTU},
    "loss": {Symptom.PACKET_LOSS},
    "flapping": {Symptom.FLAPPING, Symptom.PACKET_LOSS},  # short interruptions look like loss
    "bandwidth": {Symptom.LOW_BANDWIDTH},
    "starvation": {Symptom.STARVED},
}


class PacedClient(Client):
    """Writes an object of 40 KB through one gateway and reads an earlier one, at most once in _CYCLE_SECONDS.

    `served`: when each cycle succeeded. `written`: the seed of each acknowledged object's content.
    """

    def __init__(self, scene: Scene, gateway: int, lane: int, seed: int) -> None:
        own = Scene([scene.gateways[gateway]], scene.credentials, scene.bucket, stop=scene.stop, wrong=scene.wrong)
        super().__init__(own, f"paced{gateway}.{lane}", seed)
        self.gateway = gateway
        self.served: list[float] = []
        self.written: list[str] = []

    def reads_back(self, target: str) -> bool:
        """False if the gateway does not serve."""
        response = self._call("GET", target)
        if response is None or response.status >= 500:
            return False
        assert response.body == _content(target), f"{target} was acknowledged, but a read returns {response.status}"
        return True

    def _moves(self) -> list[tuple[Callable[[str], None], int]]:
        return [(self._cycle, 1)]

    def _cycle(self, _: str) -> None:
        began = time.monotonic()
        target = f"/{self.scene.bucket}-ledger/{self.name}/{self._next()}"
        response = self._call("PUT", target, _content(target))
        if response is not None and response.status == 200:
            self.written.append(target)
            if self.reads_back(self.dice.choice(self.written)):
                self.served.append(time.monotonic())
        time.sleep(max(0.0, began + _CYCLE_SECONDS - time.monotonic()))


def _is_named(symptom: Symptom, line: str) -> bool:
    return describe_symptom(symptom) in line or line.endswith(f"the symptom was {symptom}")


def _content(target: str) -> bytes:
    return random.Random(target).randbytes(40_000)


@dataclass(slots=True)
class Run:
    """One seed on a started cluster.

    `is_timed`: require the limits on the pause and the rate, which a busy machine cannot promise.
    """

    machines: Machines
    seed: int
    is_timed: bool
    say: Callable[[str], object]
    paced: list[PacedClient] = field(default_factory=list)

    def run(self) -> None:
        """Raises AssertionError."""
        machines = self.machines
        dice = random.Random(self.seed)
        role, fault = CASES[(self.seed - 1) % len(CASES)]
        leader = machines.cluster.names(MANAGER).index(machines.cluster.leader())
        # Each case has the managers' leader on the sick machine in every other round.
        is_leader = (self.seed + (self.seed - 1) // len(CASES)) % 2 == 0
        victim = leader if is_leader else (leader + 1) % 3
        writer = victim if role == "writer" else (victim + dice.choice((1, 2))) % 3
        machines.move_writer(writer)
        earlier = self._exclusions()
        with self._load() as scene:
            wait_until(lambda: all(len(client.served) > 2 for client in self.paced), SECONDS_MAX)
            time.sleep(_RATE_SECONDS if self.is_timed else 3)
            struck = time.monotonic()
            with FAULTS[fault](machines, victim, dice) as description:
                self.say(f"seed {self.seed}: {fault} ({description}) on a {role}{', the Raft leader' * is_leader}")
                problems = self._observe(victim, struck)
                symptom = self._check_reports(victim)
                now = machines.hosts.index(machines.writer((victim + 1) % 3))
                assert now != victim, "the writer is on the sick machine"
                assert role == "writer" or now == writer, "the writer has moved between healthy machines"
            repaired = time.monotonic()
            machines.wait_synced()
            machines.cluster.wait_ready(*machines.cluster.names(GATEWAY))
            self.say(f"  named as {symptom}; returned {time.monotonic() - repaired:.0f} s after the repair")
        self._check_data(scene)
        excluded = self._exclusions() - earlier
        assert excluded.keys() == {victim}, "a healthy machine was excluded"
        evicted = machines.query(machines.hosts[(victim + 1) % 3], "SHOW STATUS LIKE 'wsrep_evs_evict_list'")
        assert not evicted[0][1], "Galera still lists the eviction, which delays every failover"
        assert excluded[victim] <= 2 or fault in _HIDDEN_WHEN_IDLE, "the machine returned before it was repaired"
        assert symptom in _SYMPTOMS[fault], f"{fault} was diagnosed as {symptom}"
        assert not problems, "; ".join(problems)

    def run_without_faults(self, seconds: float, clients: int) -> None:
        """Clients that never pause, with objects of up to 9 MB. Raises AssertionError."""
        with self._load(clients) as scene:
            until = time.monotonic() + seconds
            while time.monotonic() < until and not self._exclusions():
                time.sleep(1)
        assert not self._exclusions(), "a machine was excluded without a fault"
        self._check_data(scene)
        self.say(f"{len(scene.history.operations)} operations in {seconds:.0f} s; no machine was excluded")

    def run_with_full_link(self, links: RoutedLinks, seconds: float) -> None:
        """Each kind of traffic fills the link of one machine: the writer's for odd seeds. Raises AssertionError."""
        machines = self.machines
        busy = self.seed % 3
        writer = busy if self.seed % 2 else (busy + 1) % 3
        address = machines.hosts[busy].address
        machines.move_writer(writer)
        with self._load() as scene:
            for name, traffic in TRAFFIC.items():
                earlier = links.dropped(address)
                with traffic(machines, scene, busy):
                    self._require_no_symptom(seconds / len(TRAFFIC))
                self.say(f"seed {self.seed}: {name}: the switch dropped {links.dropped(address) - earlier} packets")
        assert links.dropped(address), "the link was never full"
        assert not self._exclusions(), "a machine was excluded without a fault"
        assert machines.writer() is machines.hosts[writer], "the writer has moved"
        self._check_data(scene)

    def _require_no_symptom(self, seconds: float) -> None:
        until = time.monotonic() + seconds

        def has_ended() -> bool:
            for report in self.machines.peers.collect().values():
                assert not report.excluded, f"{report.name} has excluded {report.excluded}"
                assert not report.bad_links, f"{report.name} reports bad links: {report.bad_links}"
            return time.monotonic() >= until

        wait_until(has_ended, seconds + SECONDS_MAX, interval_s=1)

    @contextmanager
    def _load(self, heavy_clients: int = 0) -> Iterator[Scene]:
        """The sick machine's gateway has clients too, so that it competes for the same locks."""
        cluster = self.machines.cluster
        scene = Scene(cluster.gateways(), cluster.credentials, f"sick-{self.seed}")
        for bucket in (scene.bucket, f"{scene.bucket}-ledger"):
            make_bucket(cluster, bucket)
        self.paced = [PacedClient(scene, gateway, lane, self.seed) for gateway in range(3) for lane in range(2)]
        clients: list[Client] = [Client(scene, f"heavy{number}", self.seed) for number in range(heavy_clients)]
        for number, gateway in enumerate(scene.gateways):
            clients.append(ConditionalClient(replace(scene, gateways=[gateway]), f"conditional{number}", self.seed))
        workload = Workload(scene, [*self.paced, *clients])
        workload.start()
        try:
            yield scene
            workload.stop()
        finally:
            scene.stop.set()

    def _observe(self, victim: int, struck: float) -> list[str]:
        """Wait until the healthy machines serve without the sick one. Returns the limits that were missed."""
        healthy = [client for client in self.paced if client.gateway != victim]
        name = self.machines.hosts[victim].name
        peers = self.machines.peers_except(victim)
        wait_until(lambda: name in exclusions(peers.collect()), SECONDS_MAX, describe=peers.collect, interval_s=0.5)
        excluded = time.monotonic()
        wait_until(
            lambda: all(sum(at > excluded for at in client.served) >= 10 for client in healthy),
            SECONDS_MAX,
            describe=lambda: "the healthy machines do not serve after the exclusion",
        )
        start = struck + RESUMED_SECONDS_MAX if self.is_timed else time.monotonic() - 3
        end = start + (_RATE_SECONDS if self.is_timed else 3)
        time.sleep(max(0.0, end - time.monotonic()))
        resumed = struck
        for client in healthy:
            times = [struck, *(at for at in client.served if at > struck), time.monotonic()]
            resumed = max([resumed, *(later for earlier, later in pairwise(times) if later - earlier > _PAUSE_SECONDS)])
        served = [at for client in healthy for at in client.served]
        earlier = sum(struck - (end - start) <= at < struck for at in served)
        ratio = sum(start <= at < end for at in served) / max(earlier, 1)
        result = f"served again after {resumed - struck:.1f} s, then at {ratio:.0%} of {earlier / (end - start):.1f}/s"
        self.say(f"  excluded after {excluded - struck:.1f} s, {result}")
        return [result] if self.is_timed and (resumed - struck > RESUMED_SECONDS_MAX or ratio < RATIO_MIN) else []

    def _check_reports(self, victim: int) -> str:
        """The commands, the health condition and the metrics name the machine. Returns the symptom."""
        machines = self.machines
        healthy = (victim + 1) % 3
        name = machines.hosts[victim].name
        done = machines.cluster.zapfs("database", "members", "--config", machines.database_config(healthy))
        (line,) = (line for line in done.stdout.splitlines() if line.startswith(name))
        assert done.returncode == 1, done.stdout + done.stderr
        (symptom,) = (symptom for symptom in Symptom if "excluded" in line and _is_named(symptom, line))
        wanted = ("machine_excluded", f"database member {name} is excluded: ", f'excluded{{member="{name}",symptom="')
        status = partial(self._status_and_metrics, healthy)
        wait_until(lambda: all(map(status().__contains__, wanted)), SECONDS_MAX, describe=status, interval_s=1)
        gateway = machines.member(GATEWAY, victim).ready_at
        wait_until(lambda: not is_ready(gateway), describe=lambda: "the sick machine's gateway is ready")
        wait_until(lambda: is_ready(machines.member(GATEWAY, healthy).ready_at), describe=status)
        return symptom

    def _status_and_metrics(self, machine: int) -> str:
        manager = self.machines.member(MANAGER, machine)
        request = urllib.request.Request(
            f"http://{manager.settings['admin_bind']}/metrics",
            headers={"Authorization": f"Bearer {manager.settings['metrics_token']}"},
        )
        try:
            status = self.machines.cluster.cluster.admin(manager).request("GET", "/v1/cluster")
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
                lines = response.read().decode().splitlines()
        except (RequestRefused, OSError) as error:
            return str(error)
        return "\n".join([str(status), *(line for line in lines if "excluded" in line)])

    def _exclusions(self) -> Counter[int]:
        """How often the members have logged the exclusion of each machine."""
        hosts = self.machines.hosts
        logs = (host.process.log.read_text(errors="replace") for host in hosts)
        lines = [line for log in logs for line in log.splitlines() if '"database member excluded"' in line]
        return Counter(number for number, host in enumerate(hosts) for line in lines if host.name in line)

    def _check_data(self, scene: Scene) -> None:
        checks.listing_agrees(self.machines.cluster, scene, checks.read_everything(scene))
        checks.explained(scene)
        reader = PacedClient(scene, 0, 0, self.seed)
        for target in (target for client in self.paced for target in client.written):
            wait_until(partial(reader.reads_back, target), describe=partial(str, f"{target} cannot be read"))
