"""A Vitess cluster on loopback: etcd, vtctld, vtgate, and a MySQL server for each tablet.

It keeps Vitess's limits, such as 30 s per transaction and 10,000 rows per result. There is no VTOrc: a failed primary
stays failed until the test replaces or restarts it.
"""

import itertools
import json
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.ports import free_port
from tests.support.vitess import programs
from tests.support.vitess.daemon import (
    UNPRIVILEGED_USER,
    Daemon,
    flags,
    is_listening,
    query,
    responds,
    run,
)
from tests.support.vitess.tablet import CELL, Tablet, listen_flags, start_tablets

KEYSPACE = "zapfs"
_USER = "zapfs"
_PASSWORD = "vitess-secret"
_WORKFLOW = "reshard"


class VitessCluster:
    """The keyspace `zapfs` with these shards, each with a primary and `replicas` replicas.

    `semi_sync`: a commit waits for one replica, so a shard needs two to continue after the loss of its primary.
    `cpu_share`: the share of one core for each tablet, its MySQL server included. It needs root.
    `buffer`: vtgate holds queries during a planned reparent or a cut-over, instead of failing them.
    """

    def __init__(
        self,
        shards: Sequence[str] = ("-80", "80-"),
        replicas: int = 0,
        semi_sync: bool = False,
        cpu_share: float | None = None,
        buffer: bool = False,
    ) -> None:
        assert replicas or not semi_sync, "semi-synchronous replication needs a replica"
        self._first_shards = shards
        self._replicas = replicas
        self._durability = "semi_sync" if semi_sync else "none"
        self._cpu_share = cpu_share
        self._buffer = buffer
        self._directory = tempfile.TemporaryDirectory(prefix="zapfs-vitess-")
        self.root = Path(self._directory.name)
        self._tablets: list[Tablet] = []
        self._numbers = itertools.count(100)
        self._etcd_port = free_port()
        self._vtctld_port = free_port()
        self._vtgate_port = free_port()
        self.etcd = Daemon(self._etcd_command(), self.root / "etcd.log")
        vtctld = [*self._command("vtctld"), "--service-map=grpc-vtctld", *listen_flags(self._vtctld_port)]
        self._vtctld = Daemon(vtctld, self.root / "vtctld.log", UNPRIVILEGED_USER)
        self.vtgate = Daemon(self._vtgate_command(), self.root / "vtgate.log", UNPRIVILEGED_USER)

    def start(self) -> None:
        """Returns when every shard responds through vtgate. Ends the cluster if that fails."""
        try:
            self._install()
            self.etcd.start()
            self.etcd.wait_until(lambda: is_listening(self._etcd_port))
            self._vtctld.start()
            self._vtctld.wait_until(lambda: is_listening(self._vtctld_port))
            self.vtctl("AddCellInfo", f"--root=/vitess/{CELL}", f"--server-address=127.0.0.1:{self._etcd_port}", CELL)
            self.add_keyspace(KEYSPACE, self._first_shards)
        except BaseException:
            self.end()
            raise

    def end(self) -> None:
        """Kill all processes and delete their files. It may be repeated."""
        self.vtgate.kill()
        while self._tablets:
            self._tablets.pop().end()
        self._vtctld.kill()
        self.etcd.kill()
        self._directory.cleanup()

    def url(self, keyspace: str = KEYSPACE) -> str:
        """The URL of vtgate. `keyspace` may name a shard, as in `zapfs:-80`, or a partition, as in `zapfs[90]`."""
        return f"mysql://{_USER}:{_PASSWORD}@127.0.0.1:{self._vtgate_port}/{keyspace}"

    def shards(self, keyspace: str = KEYSPACE) -> list[str]:
        """The serving shards, as vtgate lists them."""
        names = [name.partition("/") for (name,) in query(self.url(keyspace), "SHOW VITESS_SHARDS")]
        return [shard for owner, _, shard in names if owner == keyspace]

    def tablets(self, shard: str, keyspace: str = KEYSPACE) -> list[Tablet]:
        return [tablet for tablet in self._tablets if (tablet.keyspace, tablet.shard) == (keyspace, shard)]

    def primary(self, shard: str, keyspace: str = KEYSPACE) -> Tablet:
        """The shard's primary according to the topology. Its `url()` reaches MySQL without Vitess."""
        number = json.loads(self.vtctl("GetShard", f"{keyspace}/{shard}"))["shard"]["primary_alias"]["uid"]
        return next(tablet for tablet in self._tablets if tablet.alias == f"{CELL}-{number:010}")

    def vtctl(self, *arguments: str) -> str:
        """Run vtctldclient, and return its output. Raises AssertionError if it fails."""
        return run(programs.vitess() / "bin" / "vtctldclient", f"--server=127.0.0.1:{self._vtctld_port}", *arguments)

    # Keyspaces and shards

    def add_keyspace(self, name: str, shards: Sequence[str]) -> None:
        """An empty keyspace. With several shards, its VSchema is sharded and has no tables."""
        self.vtctl("CreateKeyspace", f"--durability-policy={self._durability}", name)
        self.apply_vschema({"sharded": len(shards) > 1}, name)
        self.add_shards(shards, name)
        self.vtgate.start()
        self._wait_for_shards(shards, name)

    def add_shards(self, shards: Sequence[str], keyspace: str = KEYSPACE) -> None:
        """Start empty shards. vtgate does not list those that overlap a serving shard."""
        first = len(self._tablets)
        for shard in shards:
            self.vtctl("CreateShard", f"{keyspace}/{shard}")
            for _ in range(1 + self._replicas):
                self._tablets.append(Tablet(self.root, next(self._numbers), keyspace, shard, self._command("vttablet")))
        start_tablets(self._tablets[first:])
        for shard in shards:
            self._promote(self.tablets(shard, keyspace)[0])
        self._limit_cpu(self._tablets[first:])

    def apply_vschema(self, document: Mapping[str, Any], keyspace: str = KEYSPACE) -> None:
        self.vtctl("ApplyVSchema", f"--vschema={json.dumps(document)}", keyspace)

    # Resharding of the keyspace `zapfs`. Its VSchema must be sharded, and list every table.

    def reshard(self, source: str | Sequence[str], targets: Sequence[str]) -> None:
        self.reshard_create(source, targets)
        self.reshard_wait_copied()
        self.reshard_switch()
        self.reshard_complete()

    def reshard_create(self, source: str | Sequence[str], targets: Sequence[str], *options: str) -> None:
        """Start the target shards that do not exist yet, and begin to copy. `source` is one shard or several."""
        self.add_shards([shard for shard in targets if not self.tablets(shard)])
        sources = [source] if isinstance(source, str) else source
        shards = flags({"source-shards": ",".join(sources), "target-shards": ",".join(targets)})
        self.reshard_command("create", *shards, *options)

    def reshard_wait_copied(self) -> None:
        """Returns when all rows are copied, and the targets follow the changes of the source."""
        self._vtctld.wait_until(self._is_copied)

    def reshard_switch(self) -> None:
        """Cut over to the targets. The source follows them from then on."""
        self.reshard_command("switchtraffic")

    def reshard_reverse(self) -> None:
        """Cut over to the source again."""
        self.reshard_command("reversetraffic")

    def reshard_complete(self) -> None:
        """Delete the source shards, and end their tablets."""
        self.reshard_command("complete")
        remaining = json.loads(self.vtctl("FindAllShardsInKeyspace", KEYSPACE))["shards"]
        for tablet in list(self._tablets):
            if tablet.keyspace == KEYSPACE and tablet.shard not in remaining:
                self._tablets.remove(tablet)
                tablet.end()

    def reshard_command(self, *arguments: str) -> str:
        return self.vtctl("Reshard", f"--target-keyspace={KEYSPACE}", f"--workflow={_WORKFLOW}", *arguments)

    # Failures and failover in the keyspace `zapfs`

    def planned_reparent(self, shard: str) -> None:
        """Make a replica the primary."""
        self.vtctl("PlannedReparentShard", f"--avoid-primary={self.primary(shard).alias}", f"{KEYSPACE}/{shard}")

    def crash_primary(self, shard: str, tablet_too: bool = False) -> None:
        """Kill the primary's MySQL server, and optionally its vttablet."""
        primary = self.primary(shard)
        primary.mysqld.kill()
        if tablet_too:
            primary.vttablet.kill()

    def emergency_reparent(self, shard: str) -> None:
        """Replace a failed primary with the most advanced replica."""
        self.vtctl("EmergencyReparentShard", f"{KEYSPACE}/{shard}")

    def stop_shard(self, shard: str) -> None:
        """Kill all processes of a shard, as a power failure would."""
        for tablet in self.tablets(shard):
            tablet.kill()

    def start_shard(self, shard: str) -> None:
        """Start the processes of a shard that were killed. A replaced primary returns as a replica."""
        start_tablets(self.tablets(shard))
        self._promote(self.primary(shard))  # MySQL starts read-only
        self._limit_cpu(self.tablets(shard))
        self._wait_for_shards([shard], KEYSPACE)

    def _promote(self, tablet: Tablet) -> None:
        self.vtctl("PlannedReparentShard", f"--new-primary={tablet.alias}", f"{tablet.keyspace}/{tablet.shard}")

    def _limit_cpu(self, tablets: Sequence[Tablet]) -> None:
        if self._cpu_share is not None:
            for tablet in tablets:
                tablet.limit_cpu(self._cpu_share)

    def _wait_for_shards(self, shards: Sequence[str], keyspace: str) -> None:
        urls = [self.url(f"{keyspace}:{shard}") for shard in shards]
        statement = "SELECT 1 FROM information_schema.schemata LIMIT 1"
        self.vtgate.wait_until(lambda: all(responds(url, statement) for url in urls))

    def _is_copied(self) -> bool:
        (workflow,) = json.loads(self.reshard_command("show"))["workflows"]
        streams = [stream for shard in workflow["shard_streams"].values() for stream in shard["streams"]]
        assert all(stream["state"] != "Error" for stream in streams), [stream["message"] for stream in streams]
        return all(
            stream["state"] == "Running" and stream["position"] and not stream["copy_states"] for stream in streams
        )

    def _install(self) -> None:
        """Copy the servers out of the cache, which the unprivileged user may be unable to read."""
        for name in ("vtctld", "vtgate", "vttablet"):
            run("cp", programs.vitess() / "bin" / name, self.root)
        if UNPRIVILEGED_USER:
            shutil.chown(self.root, UNPRIVILEGED_USER)

    def _command(self, program: str) -> list[str]:
        topology = {
            "topo-implementation": "etcd2",
            "topo-global-server-address": f"127.0.0.1:{self._etcd_port}",
            "topo-global-root": "/vitess/global",
        }
        return [str(self.root / program), *flags(topology)]

    def _etcd_command(self) -> list[str]:
        clients = f"http://127.0.0.1:{self._etcd_port}"
        values = {
            "data-dir": self.root / "etcd",
            "listen-client-urls": clients,
            "advertise-client-urls": clients,
            "listen-peer-urls": f"http://127.0.0.1:{free_port()}",
        }
        return [str(programs.etcd()), *flags(values)]

    def _vtgate_command(self) -> list[str]:
        values = {
            "cell": CELL,
            "cells-to-watch": CELL,
            "tablet-types-to-wait": "PRIMARY",
            "tablet-refresh-interval": "1s",  # by default, a new tablet stays unknown for up to a minute
            "enable-buffer": str(self._buffer).lower(),
            "mysql-server-bind-address": "127.0.0.1",
            "mysql-server-port": self._vtgate_port,
            "mysql-auth-server-impl": "static",
            "mysql-auth-server-static-string": json.dumps({_USER: [{"Password": _PASSWORD, "UserData": _USER}]}),
        }
        return [*self._command("vtgate"), *flags(values), *listen_flags(free_port())]
