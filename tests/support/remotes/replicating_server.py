"""A server in one process whose buckets replicate to a remote in memory."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from app.core.errors import Unavailable
from app.core.model import Versioning
from app.core.s3.buckets import REPLICATION
from app.core.s3.replication import Destination
from app.ports.remotes import RemoteRefusal
from app.services.replication.access import ReplicationAccess
from app.services.replication.admin import ReplicationStatus
from app.services.replication.config import ReplicationSettings
from app.services.replication.sender import ReplicaSender
from app.services.replication.worker import ReplicationDeps, Replicator
from app.services.s3.buckets import NewBucket
from app.services.storage.outgoing import OutgoingObjects
from tests.support.remotes.memory_remote import REMOTE, MemoryRemote
from tests.support.remotes.tiered_server import Tiers

MARKER = b"(delete marker)"


class Destinations(MemoryRemote):
    """Buckets that take copies. `refuses`: keys that are denied. `ignores`: keys that get no response. `off`: buckets
    without versioning. `during`: called once while an object arrives."""

    def __init__(self, *buckets: str) -> None:
        super().__init__(*buckets)
        self.remote = replace(REMOTE, requests=1)
        self.refuses: set[str] = set()
        self.ignores: set[str] = set()
        self.off: set[str] = set()
        self.during: list[Any] = []

    def _get_bucket_versioning(self, Bucket: str) -> dict[str, Any]:  # noqa: N803 -- boto3's names
        self._bucket(Bucket)
        return {"Status": "Suspended" if Bucket in self.off else "Enabled", "ResponseMetadata": {"HTTPHeaders": {}}}

    def _put_object(self, Bucket: str, Key: str, **more: Any) -> dict[str, Any]:  # noqa: N803
        if Key in self.refuses:
            raise RemoteRefusal("AccessDenied", 403, "no")
        if Key in self.ignores:
            raise Unavailable("no answer")
        if more.get("StorageClass", "STANDARD") != "STANDARD":
            raise RemoteRefusal("InvalidStorageClass", 400, "unknown")
        while self.during:
            self.during.pop()()
        return super()._put_object(Bucket=Bucket, Key=Key, **more)

    def _put_object_tagging(self, Bucket: str, Key: str, VersionId: str, Tagging: Any) -> dict[str, Any]:  # noqa: N803
        self._find(Bucket, Key, VersionId)["Tagging"] = Tagging
        return {}

    def _delete_object_tagging(self, Bucket: str, Key: str, VersionId: str) -> dict[str, Any]:  # noqa: N803
        self._find(Bucket, Key, VersionId).pop("Tagging", None)
        return {}

    def _delete_object(self, Bucket: str, Key: str, VersionId: str | None = None) -> dict[str, Any]:  # noqa: N803
        if VersionId is not None:
            return super()._delete_object(Bucket, Key, VersionId)
        return self._add(Bucket, Key, MARKER, "", {})

    def bodies(self, bucket: str = "there", key: str = "k") -> list[bytes]:
        return [each["Data"] for each in self.buckets[bucket] if each["Key"] == key]


class Sites:
    """Buckets `bucket` and `other` here, and their copies at a remote."""

    def __init__(self, root: Path) -> None:
        self.remote = Destinations("there", "elsewhere", "cold", "frozen")
        self.tiers = Tiers(root, self.remote)
        self.zapfs = zapfs = self.tiers.zapfs
        zapfs.buckets.create(zapfs.call(), "other", NewBucket())
        accounts = zapfs.accounts
        known = replace(accounts.state(), remotes={"there": REMOTE})
        self.settings = ReplicationSettings(zapfs.store, zapfs.guard, lambda: known, lambda: self.remote)
        sender = ReplicaSender(OutgoingObjects(zapfs.store, zapfs.reading, zapfs.sealing))
        self.failures: list[str] = []
        access = ReplicationAccess(zapfs.store, zapfs.guard.directory, zapfs.sources.now_ms, lambda _: self.remote)
        self.deps = ReplicationDeps(
            zapfs.store, sender, self.remote.get, zapfs.sources, "test", self.failures.append, access
        )
        self.replicator = Replicator(self.deps)
        self.status = ReplicationStatus(zapfs.store, zapfs.sources, lambda: self.remote, access)
        for name, target in (("bucket", "there"), ("other", "elsewhere")):
            zapfs.buckets.set_versioning(zapfs.call(), name, "", Versioning.ENABLED)
            self.configure(name, target)

    def configure(self, name: str, target: str, status: str = "Enabled") -> None:
        arn = Destination("there", target).arn
        document = (
            "<ReplicationConfiguration><Role>arn:aws:iam::111111111111:role/r</Role><Rule><Prefix/><Status>"
            f"{status}</Status><Destination><Bucket>{arn}</Bucket></Destination></Rule></ReplicationConfiguration>"
        )
        bucket, node = self.zapfs.store.bucket_get(name), REPLICATION.grammar.parse(document.encode())
        self.settings.activate(bucket, node, self.zapfs.call())

    def work(self, turns: int = 3) -> None:
        """Some turns, with time to rest in between."""
        for _ in range(turns):
            self.replicator.turn()
            self.replicator.settle()
            self.zapfs.now_ms += 1_000

    def statuses(self, key: bytes = b"k") -> list[str]:
        bucket_id = self.zapfs.store.bucket_get("bucket").bucket_id
        found = self.zapfs.store.versions_scan(bucket_id, key, None, key + b"\0", 10)
        return [version.attributes.replication.status for version in reversed(found)]
