"""Upgrades a cluster of `zapfs node` from release 0.5.0, machine by machine."""

from pathlib import Path

from tests.chaos.node_cluster import assert_certificate_required, refusal, say, written_cluster
from tests.chaos.upgrade import releases
from tests.support.cluster.node_machines import SECONDS_MAX, ZAPFS, NodeMachine
from tests.support.waiting import wait_until

_RELEASE = "0.5.0"


def upgrade(root: Path) -> None:
    """Settings can be shared, and the database requires a certificate, only once the last machine is upgraded."""
    old = releases.unpack(releases.COMMITS[_RELEASE], root / "release")

    def install(machine: NodeMachine) -> None:
        machine.program = old

    with written_cluster(root, install) as cluster:
        a = cluster.machines[0]
        configure = "node", "configure", "--set", "scrub_days=9"
        for machine in cluster.machines:
            if machine is not a:
                assert "upgrade all machines" in refusal(a, *configure)
                assert not a.directory.certificate_required_file.exists()
            machine.process.terminate()
            assert machine.process.wait(SECONDS_MAX) == 0
            machine.program = (ZAPFS,)
            machine.boot()
            machine.wait_ready()
            cluster.await_recovery()
            say(f"upgraded {machine.name}")
        files = [machine.directory.certificate_required_file for machine in cluster.machines]
        wait_until(lambda: all(map(Path.exists, files)), SECONDS_MAX)
        say(a.output(*configure))
        cluster.await_recovery()
        assert_certificate_required(a)
