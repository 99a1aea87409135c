"""A server in one process that runs durable jobs, with users, tiers and encryption."""

from base64 import b64encode
from collections.abc import Mapping
from dataclasses import replace
from hashlib import md5
from pathlib import Path
from typing import Any

import gevent

from app.core.checksums import NOTHING_DECLARED
from app.core.cluster import AccessKey, Account, ClusterState, User, build_state
from app.core.errors import Missing
from app.core.model import Bucket, Version, Versioning
from app.core.s3.headers import NO_WRITE_OPTIONS, parse_write_options
from app.core.s3.multipart import RequestedPart
from app.services.auth.authentication import caller_of
from app.services.context import Caller, ObjectRef, RequestContext, RequestFacts, UploadBody
from app.services.jobs.admin import Jobs, JobsDeps
from app.services.jobs.duplicates import Duplicator
from app.services.jobs.object_services import ObjectServices
from app.services.jobs.queue import JobQueue
from app.services.jobs.records import JobCounts, JobRequest, JobStatus
from app.services.jobs.runner import JobRunner, RunnerSettings
from app.services.limits import Quotas
from app.services.s3.buckets import NewBucket
from app.services.s3.multipart import UploadTarget
from app.services.s3.objects import WHOLE_OBJECT
from app.services.snapshots.admin import Snapshots
from tests.support.identity.identities import text
from tests.support.in_process_server import OTHER, OWNER, BytesBody
from tests.support.metadata_values import drain, sweep
from tests.support.remotes.memory_remote import MemoryRemote
from tests.support.remotes.tiered_server import Tiers

SSE_S3 = {"x-amz-server-side-encryption": "AES256"}
SSE_KMS = {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": "named"}
SSE_C = {
    "x-amz-server-side-encryption-customer-algorithm": "AES256",
    "x-amz-server-side-encryption-customer-key": b64encode(b"k" * 32).decode(),
    "x-amz-server-side-encryption-customer-key-md5": b64encode(md5(b"k" * 32).digest()).decode(),
}


class Crash(BaseException):
    """The end of the process."""


class JobServer:
    """The bucket "bucket" exists. The clock advances with every write, and with every pause of a job."""

    def __init__(self, root: Path) -> None:
        self.tiers = Tiers(root, MemoryRemote("cold", "frozen"))
        self.zapfs = zapfs = self.tiers.zapfs
        self.store = store = zapfs.store
        self._users: dict[str, User] = {}
        self.limits: dict[str, Any] = {}
        self.update_state()
        zapfs.drafts.quotas = Quotas(store, self.state, lambda *_: None)
        duplicator = Duplicator(store, zapfs.reading, zapfs.blobs, zapfs.drafts)
        changing = zapfs.deleting, zapfs.copying, zapfs.renaming, duplicator
        self.services = ObjectServices(
            store, zapfs.guard, zapfs.drafts, zapfs.reading, *changing, zapfs.sources, self.backups
        )
        self.snapshots = Snapshots(store, self.state, zapfs.sources, int)
        self.queue = JobQueue(store)
        self.jobs = Jobs(
            self.queue, JobsDeps(self.services, zapfs.buckets, self.snapshots, self.state, bool, self.pause)
        )
        self.bugs: list[BaseException] = []
        self.runner = self.new_runner("first")

    def backups(self) -> Any:
        raise AssertionError("use BackedUpServer")

    def new_runner(self, holder: str) -> JobRunner:
        settings = RunnerSettings(holder, self.pause, self.bugs.append, JobCounts())
        return JobRunner(self.queue, self.services, self.state, settings)

    def pause(self, seconds: float) -> None:
        self.zapfs.now_ms += round(seconds * 1000)
        gevent.sleep(0)

    # --- identities

    def state(self) -> ClusterState:
        return self._state

    def update_state(self) -> None:
        accounts = [
            Account(who.account_id, who.canonical_id, who.display_name, "", 0, (AccessKey(who.access_key_id, b""),))
            for who in (OWNER, OTHER)
        ]
        accounts[0] = replace(accounts[0], users=dict(self._users))
        self._state = replace(build_state(1, accounts, (), {}), limits=dict(self.limits))

    def user(self, name: str, *statements: Mapping[str, Any], **fields: Any) -> Caller:
        """Create or replace a user of the buckets' account. A statement allows, on everything, unless it says more."""
        policy = text(*({"Effect": "Allow", "Resource": "*", **each} for each in statements))
        user = User(name, f"AIDA{name}", 1, inline={"p": policy}, keys=(AccessKey(f"AK{name}", b""),))
        self._users[name] = replace(user, **fields)
        self.update_state()
        return caller_of(self._state.accounts["owner"], self._users[name], f"AK{name}")

    # --- objects

    def call(self, headers: Mapping[str, str] | None = None) -> RequestContext:
        self.zapfs.now_ms += 1
        return self.zapfs.call()._replace(facts=RequestFacts(headers or {}, secure=True))

    def bucket(self, name: str = "bucket") -> Bucket:
        try:
            return self.store.bucket_get(name)
        except Missing:
            return self.zapfs.buckets.create(self.call(), name, NewBucket())

    def configure(self, **configs: bytes) -> None:
        """Replace all configurations of the bucket."""
        self.store.bucket_amend(self.bucket().bucket_id, lambda old: replace(old, configs=configs))

    def enable_versioning(self) -> None:
        self.store.bucket_amend(self.bucket().bucket_id, lambda bucket: replace(bucket, versioning=Versioning.ENABLED))

    def put(
        self,
        key: str,
        data: bytes | list[bytes] = b"",
        headers: Mapping[str, str] | None = None,
        bucket: str = "bucket",
    ) -> None:
        """The key is the default for the data. A list is uploaded in parts."""
        zapfs, call, target = self.zapfs, self.call(headers), ObjectRef(self.bucket(bucket).name, key.encode())
        options = parse_write_options(headers or {}, call.now_ms)
        if isinstance(data, bytes):
            zapfs.objects.put(call, target, options, UploadBody(BytesBody(data or key.encode()), NOTHING_DECLARED))
            return
        upload = UploadTarget(target, zapfs.multipart.create(call, target, options, "", "").upload_id.hex())
        bodies = {2 * index + 1: UploadBody(BytesBody(part), NOTHING_DECLARED) for index, part in enumerate(data)}
        etags = {
            number: zapfs.multipart.upload_part(call, upload, number, body).part.etag for number, body in bodies.items()
        }
        zapfs.multipart.complete(call, upload, [RequestedPart(*each) for each in etags.items()])

    def append(self, key: str, data: bytes) -> None:
        body, size = UploadBody(BytesBody(data), NOTHING_DECLARED), self.version(key).size
        self.zapfs.appends.append(self.call(), ObjectRef("bucket", key.encode()), NO_WRITE_OPTIONS, body, size)

    def lose_last_chunk(self, version: Version) -> None:
        reader = self.zapfs.reading
        *_, content = reader.stored_contents(version)
        assert self.zapfs.chunks.delete(reader.stored_entries(version, content)[-1].blob_id)

    def put_damaged(self, key: str, data: bytes | list[bytes]) -> None:
        self.put(key, data)
        self.lose_last_chunk(self.version(key))

    def fill(self, *keys: str) -> dict[str, bytes]:
        for key in keys:
            self.put(key)
        return self.contents()

    def delete(self, key: str, bucket: str = "bucket") -> None:
        self.zapfs.now_ms += 1
        self.zapfs.delete(key.encode(), bucket)

    def version(self, key: str, bucket: str = "bucket") -> Version:
        return self.store.current(self.bucket(bucket).bucket_id, key.encode())

    def versions(self) -> list[Version]:
        return self.store.versions_scan(self.bucket().bucket_id, b"", None, None, 10_000)

    def get(self, key: str, bucket: str = "bucket", headers: Mapping[str, str] | None = None) -> bytes:
        pieces = self.zapfs.objects.get(self.call(headers), ObjectRef(bucket, key.encode()), WHOLE_OBJECT).pieces
        assert pieces is not None
        try:
            return b"".join(bytes(piece) for piece in pieces)
        finally:
            pieces.close()

    def contents(self, bucket: str = "bucket") -> dict[str, bytes]:
        listed = self.store.currents_scan(self.bucket(bucket).bucket_id, b"", True, None, 10_000)
        return {each.key.decode(): self.get(each.key.decode(), bucket) for each in listed}

    def snapshot(self, name: str = "before", bucket: str = "bucket") -> None:
        self.snapshots.create(self.bucket(bucket), name)

    def delete_snapshots(self, bucket: str = "bucket") -> None:
        """And release what they held."""
        for snapshot in self.snapshots.of_bucket(self.bucket(bucket)):
            self.snapshots.delete(self.bucket(bucket), snapshot.name)
        sweep(self.store)
        drain(self.store, self.zapfs.now_ms)

    # --- jobs

    def submit(self, operation: str, caller: Caller = OWNER, **options: Any) -> str:
        """On the whole bucket, unless the options select keys or prefixes."""
        options = {"bucket": "bucket", "prefixes": () if "keys" in options else ("",)} | options
        if operation in ("copy", "move"):
            options.setdefault("target_bucket", options["bucket"])
        return self.jobs.submit(self.call()._replace(caller=caller), JobRequest(operation, **options)).job_id

    def finish(self, job_id: str, runner: JobRunner | None = None) -> JobStatus:
        for _ in range(100):
            if (status := self.queue.status(job_id)).is_finished:
                assert self.bugs == []
                return status
            self.zapfs.now_ms += 5_000
            (runner or self.runner).run(job_id)
        raise AssertionError(f"the job does not finish: {status}")

    def run(self, operation: str, caller: Caller = OWNER, **options: Any) -> JobStatus:
        return self.finish(self.submit(operation, caller, **options))

    def before(self, method: str, number: int, action: Any) -> None:
        """Call `action` before the store's method is called for the `number`th time from now."""
        original, calls = getattr(self.store, method), iter(range(1, 10**9))

        def hooked(*arguments: Any) -> Any:
            if next(calls) == number:
                action()
            return original(*arguments)

        setattr(self.store, method, hooked)

    def crash_before_save(self, job_id: str, number: int) -> None:
        """Run a job until its `number`th change of status. The first takes the lease, the second ends the count."""

        def crash() -> None:
            raise Crash

        self.before("task_amend", number, crash)
        try:
            self.runner.run(job_id)
        except Crash:
            return
        raise AssertionError("the job ended before the crash")
