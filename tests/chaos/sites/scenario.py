"""Sets up the buckets, remotes and rules of one seed, and brings them to rest."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from botocore.exceptions import ClientError

from app.cli.admin.client import RequestRefused
from tests.chaos.sites.checks import WAIT_SECONDS
from tests.chaos.sites.fault_proxy import DENIED, READS_DENIED, FaultProxy
from tests.chaos.sites.model import EXPIRING, Plan
from tests.chaos.sites.servers import Site, Sites
from tests.support import waiting

_ENABLED = {"Status": "Enabled"}


def wait_for(what: str, is_done: Callable[[], Any]) -> None:
    waiting.wait_until(is_done, WAIT_SECONDS, describe=lambda: f"waited until {what}", interval_s=0.5)


class Scenario:
    """The buckets, remotes and rules of one run.

    `bucket`: its name at the main site and at the source of a migration. `proxies`: by the role of the remote.
    """

    def __init__(self, sites: Sites, plan: Plan, seed: int) -> None:
        self.sites, self.plan = sites, plan
        self.bucket, self.copy, self.tier = f"seed-{seed}", f"seed-{seed}-copy", f"T{seed}"
        self.replica = sites.minio if plan.replica == "minio" else sites.other
        self.proxies: dict[str, FaultProxy] = {}
        self.replicates = False

    def close(self) -> None:
        for proxy in self.proxies.values():
            proxy.close()

    def admin(self, method: str, path: str, content: Any = None, site: Site | None = None) -> Any:
        client = (site or self.sites.main).admin
        assert client is not None
        return client.request(method, "/v1" + path, content)

    def create_bucket(self, site: Site, name: str, *, with_defaults: bool = True) -> None:
        s3, plan = site.s3, self.plan
        s3.create_bucket(Bucket=name, **({"ObjectLockEnabledForBucket": True} if plan.lock else {}))
        if plan.versioned and not plan.lock:
            s3.put_bucket_versioning(Bucket=name, VersioningConfiguration=_ENABLED)
        if with_defaults and plan.default_retention:
            rule = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
            s3.put_object_lock_configuration(Bucket=name, ObjectLockConfiguration=rule)
        if with_defaults and plan.default_encryption:
            rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
            s3.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration=rules)

    def _add_remote(self, role: str, target: Site, at: Site | None = None) -> str:
        proxy = self.proxies[role] = FaultProxy(target.port)
        keys = {"access_key": target.keys.access_key, "secret_key": target.keys.secret_key}
        self.admin("POST", "/remotes", {"name": f"{self.bucket}-{role}", "url": proxy.url, **keys}, at)
        return f"{self.bucket}-{role}"

    def start_migration(self, *, paused: bool) -> None:
        remote = self._add_remote("source", self.sites.minio)
        self.admin(
            "POST", "/migrations", {"name": self.bucket, "remote": remote, "buckets": [self.bucket], "paused": paused}
        )

    def add_tier_and_lifecycle(self) -> None:
        plan, rules = self.plan, []
        if plan.tier:
            self.sites.minio.s3.create_bucket(Bucket=f"{self.bucket}-tier")
            place = {"remote": self._add_remote("tier", self.sites.minio), "bucket": f"{self.bucket}-tier"}
            self.admin("POST", "/tiers", {"storage_class": self.tier, **place, "archive": plan.tier == "archive"})
            self.proxies["tier"].fault = READS_DENIED if plan.tier == "unreadable" else ""
            moves = {"NoncurrentDays": 1, "StorageClass": self.tier}
            rules.append(
                {
                    "Filter": {"Prefix": "data/"},
                    "Transitions": [{"Days": 1, "StorageClass": self.tier}],
                    "NoncurrentVersionTransitions": [moves],
                }
            )
        if plan.expires:
            expiry = {"Expiration": {"Days": 1}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
            rules.append({"Filter": {"Prefix": EXPIRING}, **expiry})
        if rules:
            configuration = {"Rules": [rule | _ENABLED for rule in rules]}
            put = self.sites.main.s3.put_bucket_lifecycle_configuration
            wait_for(
                "the tier is known", lambda: _succeeds(put, Bucket=self.bucket, LifecycleConfiguration=configuration)
            )

    def add_replication(self) -> None:
        main = self.sites.main
        self.create_bucket(self.replica, self.copy, with_defaults=False)
        _put_rule(main, self.bucket, self._add_remote("replica", self.replica), self.copy)
        if self.plan.replica == "both":
            _put_rule(self.replica, self.copy, self._add_remote("back", main, self.replica), self.bucket)
        self.replicates = True

    def faulty_proxies(self) -> list[FaultProxy]:
        """Those whose faults come and go."""
        return [proxy for proxy in self.proxies.values() if proxy.fault != READS_DENIED]

    def come_to_rest(self) -> Iterator[str]:
        """End the faults and do what the status asks for, and nothing else. Afterwards the status is clean."""
        for proxy in self.faulty_proxies():
            proxy.fault = ""
        if self.plan.migrated:
            wait_for("the migration is finished", self._try_to_finish)
        if self.replicates:
            yield from self._drain(self.sites.main, self.bucket, "replica")
        if "back" in self.proxies:
            yield from self._drain(self.replica, self.copy, "back")

    def _try_to_finish(self) -> bool:
        path = f"/migrations/{self.bucket}"
        state = self.admin("GET", path)["state"]
        if state in ("running", "paused"):
            with suppress(RequestRefused):
                self.admin("POST", path + "/resume")
                self.admin("POST", path + "/finish", {})
        return bool(state == "finished")

    def _drain(self, site: Site, bucket: str, role: str) -> Iterator[str]:
        def status() -> dict[str, Any]:
            (route,) = self.admin("GET", f"/replication?bucket={bucket}", site=site)["routes"]
            return dict(route)

        def is_idle() -> bool:
            route = status()
            return not route["waiting"] and not route["resyncing"]

        wait_for("replication is idle", is_idle)
        route = status()
        if route["failed"]:
            if DENIED not in self.proxies[role].seen:
                yield f"replication failed although the destination refused nothing: {route['error']}"
            self.admin("POST", f"/replication/{bucket}/resync", {"failed": True}, site)
            wait_for("the resync has ended", lambda: is_idle() and is_idle())


def _succeeds(call: Callable[..., Any], **parameters: Any) -> bool:
    try:
        call(**parameters)
    except ClientError:
        return False
    return True


def _put_rule(site: Site, bucket: str, remote: str, target: str) -> None:
    rule = {
        "Priority": 1,
        "Filter": {"Prefix": ""},
        "DeleteMarkerReplication": _ENABLED,
        "ExistingObjectReplication": _ENABLED,
        "SourceSelectionCriteria": {"SseKmsEncryptedObjects": _ENABLED, "ReplicaModifications": _ENABLED},
        "Destination": {"Bucket": f"arn:aws:s3:{remote}::{target}"},
    }
    configuration = {"Role": "arn:aws:iam::111111111111:role/any", "Rules": [rule | _ENABLED]}
    site.s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=configuration)
