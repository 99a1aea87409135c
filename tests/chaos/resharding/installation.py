"""A cluster that begins on MariaDB, the Vitess cluster that it moves to, and the operator's commands for both."""

import json
import shutil
import signal
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any

from app.cli.serve.local_cluster import ClusterSize
from app.cli.serve.role_plan import GATEWAY, MANAGER
from tests.chaos.cluster.under_test import DATABASE, QUICK, ClusterUnderTest
from tests.support.remotes.webhook import Hook
from tests.support.server import ROOT, STOP_SECONDS_MAX
from tests.support.vitess.cluster import KEYSPACE, VitessCluster
from tests.support.vitess.daemon import query

SHAPE = ClusterSize(managers=1, gateways=2, hosts=3, devices=1)
SOURCE_SHARD = "0"
SHARDS = ("-80", "80-")
EVENT_TARGET = "arn:aws:sqs:us-east-1:000000000000:hook"


class Installation:
    """Nothing runs until `start`."""

    def __init__(self, root: Path, buffer: bool) -> None:
        self.root = root
        self.hook = Hook()
        background = {
            "notification_targets": [f"{EVENT_TARGET} {self.hook.url}"],
            "gc_interval_s": 5,
            "lifecycle_interval_s": 10,
            "lifecycle_day_s": 5,
        }
        self.cluster = ClusterUnderTest(root / "cluster", SHAPE, {**QUICK, GATEWAY: {**QUICK[GATEWAY], **background}})
        self.vitess = VitessCluster((SOURCE_SHARD,), replicas=2, semi_sync=True, buffer=buffer)

    def start(self) -> None:
        self.cluster.start()
        self.vitess.start()
        self.vitess.apply_vschema(json.loads((ROOT / "deploy" / "vitess" / "vschema.json").read_text()))

    def close(self) -> None:
        self.cluster.close()
        for log in self.vitess.root.glob("*.log"):
            shutil.copy(log, self.root)
        self.vitess.end()
        self.hook.close()

    def move_to_vitess(self) -> None:
        """The steps of "From MariaDB to Vitess" in docs/reference/sharding.md."""
        gateways = self.cluster.names(GATEWAY)
        for name in gateways:
            self.stop_gateway(name)
        self.on_gateway("database", "backup", "--to", str(self.root / "backup"))
        self.cluster.kill(DATABASE)
        for name in gateways:
            self._configure(name, metadata_url=self.vitess.url(), spread_buckets="always")
        self.on_gateway("database", "restore", "--from", str(self.root / "backup"))
        for name in gateways:
            self.cluster.restart(name)
        self.cluster.wait_ready(*gateways)
        self.on_gateway("fsck")
        self.admin("gc", "resume")

    def stop_gateway(self, name: str) -> None:
        process = self.cluster.processes[name]
        process.signal(signal.SIGTERM)
        assert process.wait(STOP_SECONDS_MAX), f"{name} does not stop"

    def on_gateway(self, *arguments: str) -> str:
        """Run `zapfs ...` with a gateway's settings, and return its output. It must succeed."""
        return self._run(GATEWAY, *arguments)

    def admin(self, *arguments: str) -> str:
        """As `on_gateway`, for `zapfs admin ...`."""
        return self._run(MANAGER, "admin", *arguments)

    def partitions(self) -> dict[str, int]:
        """The partition of each bucket. Only while there is one shard."""
        rows = query(self.vitess.url(f"{KEYSPACE}[00]"), "SELECT name, shard FROM bucket")
        return {name: shard >> 56 for name, shard in rows}

    def reverse_streams(self) -> list[dict[str, Any]]:
        """The streams by which the source shard follows the new shards after a cut-over."""
        shown = self.vitess.vtctl("Workflow", f"--keyspace={KEYSPACE}", "show", "--workflow=reshard_reverse")
        (workflow,) = json.loads(shown)["workflows"]
        return [stream for shard in workflow["shard_streams"].values() for stream in shard["streams"]]

    def logged_problems(self) -> Counter[str]:
        """The warnings and errors in the logs of the gateways, by level and event."""
        logs = [self.cluster.processes[name].log.read_text(errors="replace") for name in self.cluster.names(GATEWAY)]
        entries = [json.loads(line) for log in logs for line in log.splitlines() if line.startswith("{")]
        return Counter(f"{entry['level']}: {entry['event']}" for entry in entries if entry["level"] != "info")

    def _run(self, kind: str, *arguments: str) -> str:
        config = self.cluster.member(self.cluster.names(kind)[0]).config
        done = self.cluster.zapfs(*arguments, "--config", str(config))
        assert done.returncode == 0, f"zapfs {' '.join(arguments)}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def _configure(self, name: str, **settings: str) -> None:
        member = self.cluster.member(name)
        changed = replace(member, settings={**member.settings, **settings})
        changed.write()
        self.cluster.cluster.members[name] = changed
