"""The background work of a resharding run: events, lifecycle rules, snapshots and copy jobs, and their results."""

import base64
import hashlib
import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from html import unescape

from tests.chaos.cluster.history import Kind, Outcome
from tests.chaos.cluster.values import bytes_of
from tests.chaos.cluster.workload import CONTENT, Scene
from tests.chaos.resharding.installation import EVENT_TARGET, Installation
from tests.support.waiting import wait_until
from tests.support.wire.connection import RawClient

SECONDS_MAX = 180.0
ORIGINALS = {f"original/{number:02}": f"original.{number}.{(60, 40_000)[number % 2]}" for number in range(30)}
_LIFECYCLE = (
    "<LifecycleConfiguration><Rule><ID>expire</ID><Status>Enabled</Status><Filter/>"
    "<Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"
)
_NOTIFICATION = (
    f"<NotificationConfiguration><QueueConfiguration><Queue>{EVENT_TARGET}</Queue>"
    "<Event>s3:ObjectCreated:*</Event></QueueConfiguration></NotificationConfiguration>"
)


def list_etags(client: RawClient, bucket: str) -> dict[str, str]:
    """The ETag of each key."""
    found: dict[str, str] = {}
    while True:
        response = client.call("GET", f"/{bucket}?list-type=2&start-after={max(found, default='').replace('/', '%2F')}")
        assert response.status == 200, response.body
        found |= {key.decode(): unescape(etag.decode()) for key, etag in CONTENT.findall(response.body)}
        if b"<IsTruncated>true" not in response.body:
            return found


@dataclass(slots=True)
class Background:
    """Starts the work, and checks it. `copies`: the destination of each copy job, by its ID."""

    installation: Installation
    copies: dict[str, str] = field(default_factory=dict)

    def fill(self, bucket: str) -> None:
        for key, value in ORIGINALS.items():
            self._put(f"/{bucket}/{key}", bytes_of(value))

    def expire(self, bucket: str) -> None:
        self._put(f"/{bucket}?lifecycle", _LIFECYCLE.encode())

    def notify(self, bucket: str) -> None:
        self._put(f"/{bucket}?notification", _NOTIFICATION.encode())

    def start_copy(self, source: str, bucket: str, prefix: str) -> None:
        """It takes half a minute."""
        options = ("--prefix", "original/", "--to-bucket", bucket, "--to-prefix", f"{prefix}/original/")
        job = json.loads(
            self.installation.admin("job", "copy", source, *options, "--keys-per-s", "1", "--detach", "--json")
        )
        self.copies[job["id"]] = f"{bucket}/{prefix}"

    def delete_behind_snapshot(self, bucket: str) -> None:
        self.installation.admin("snapshot", "create", bucket, "kept")
        self.installation.admin("job", "delete", bucket, "--all")

    def check_snapshot(self, bucket: str) -> None:
        assert not list_etags(self.installation.cluster.raw(), bucket)
        self.installation.admin("snapshot", "restore", bucket, "kept")
        self.check_originals(bucket)

    def check_copies(self) -> None:
        for job, destination in self.copies.items():
            self.installation.admin("job", "wait", job)
            self.check_originals(destination)

    def check_originals(self, path: str) -> None:
        for key, value in ORIGINALS.items():
            response = self.installation.cluster.raw().call("GET", f"/{path}/{key}")
            assert response.body == bytes_of(value), f"{path}/{key}: {response.status} {response.code}"

    def check_expired(self, bucket: str) -> None:
        client = self.installation.cluster.raw()
        wait_until(lambda: not list_etags(client, bucket), SECONDS_MAX, describe=lambda: bucket, interval_s=1)

    def check_events(self, scenes: Iterable[Scene]) -> int:
        """Every acknowledged write has its event. Returns their number."""
        by_bucket = {scene.bucket: scene for scene in scenes}
        written = {
            operation.value
            for scene in by_bucket.values()
            for operation in scene.history.operations
            if operation.outcome is Outcome.OK and operation.kind not in (Kind.READ, Kind.DELETE)
        }

        def missing() -> set[str]:
            events = [record["s3"] for record in list(self.installation.hook.records)]
            return written - {by_bucket[s3["bucket"]["name"]].etags.value(s3["object"]["eTag"]) for s3 in events}

        wait_until(lambda: not missing(), SECONDS_MAX, describe=lambda: f"no events for {missing()}", interval_s=1)
        return len(written)

    def _put(self, target: str, body: bytes) -> None:
        digest = base64.b64encode(hashlib.md5(body).digest()).decode()
        response = self.installation.cluster.raw().call("PUT", target, body, {"content-md5": digest})
        assert response.status == 200, response.body
