"""A server in one process with two tiers at a remote in memory."""

import os
from pathlib import Path

import pytest

from app.core.checksums import NOTHING_DECLARED
from app.core.cluster.remotes import Tier
from app.core.cluster.state import ClusterState
from app.core.errors import S3Error
from app.core.model import Attributes, Version
from app.core.placement.cluster_map import EMPTY_PLACEMENT
from app.core.s3.encryption import EncryptionRequest
from app.core.s3.headers import WriteOptions
from app.core.s3.lifecycle import LifecycleClock
from app.core.s3.multipart import RequestedPart
from app.services import events
from app.services.background.lifecycle import StorageClassTransitions
from app.services.context import CommandSubmitter, CredentialGenerator, ObjectRef, UploadBody
from app.services.iam.iam import DryRunCluster
from app.services.s3.buckets import NewBucket
from app.services.s3.multipart import UploadTarget
from app.services.storage.storage_classes import ProfileSelector
from app.services.tiering.admin import TierAdmin
from app.services.tiering.check import TierCheck
from app.services.tiering.remote_objects import TierObjects
from app.services.tiering.restore import ObjectRestorer
from app.services.tiering.worker import TierSettings as WorkerSettings
from app.services.tiering.worker import TierStores, TierWorker
from tests.support.in_process_server import BytesBody, InProcessServer
from tests.support.remotes.memory_remote import REMOTE, MemoryRemote

COLD = Tier("COLD", "there", "cold", "p/", False, 0)
FROZEN = Tier("FROZEN", "there", "frozen", "", True, 0, hides_size=True)
SEALED = EncryptionRequest({"x-amz-server-side-encryption": "AES256"})


class Tiers:
    """A server with two tiers, and the worker that moves its versions there. `server`: an existing one."""

    def __init__(self, root: Path, remote: MemoryRemote, server: InProcessServer | None = None) -> None:
        self.remote = remote
        self.zapfs = zapfs = server or InProcessServer(root, remotes=remote)
        self.known = {tier.storage_class: tier for tier in (COLD, FROZEN)}
        zapfs.drafts.profiles = profiles = ProfileSelector(lambda: EMPTY_PLACEMENT, lambda: self.known)
        if server is None:
            zapfs.buckets.create(zapfs.call(), "bucket", NewBucket())
        self.failures: list[str] = []
        objects = TierObjects(zapfs.reading, remote, zapfs.sources.new_id, lambda _: None)
        transitions = StorageClassTransitions(zapfs.store, {"STANDARD", "STANDARD_IA"}, None, profiles)
        self.transitions = transitions
        self.stores = TierStores(zapfs.reading, zapfs.blobs, objects, profiles, transitions, zapfs.sealing)
        self.worker = self.make_worker("test")
        self.restorer = ObjectRestorer(zapfs.store, zapfs.objects, zapfs.reading, LifecycleClock())

    def make_worker(self, holder: str) -> TierWorker:
        """That of one node."""
        settings = WorkerSettings(holder, LifecycleClock(), events.system_event_tasks, self.failures.append)
        return TierWorker(self.zapfs.store, self.zapfs.sources, self.stores, settings)

    def put(self, data: bytes, storage_class: str = "COLD", encrypted: bool = False, key: bytes = b"k") -> Version:
        options = WriteOptions(Attributes(storage_class=storage_class), encryption=SEALED if encrypted else None)
        body = UploadBody(BytesBody(data), NOTHING_DECLARED)
        return self.zapfs.objects.put(self.zapfs.call(), ObjectRef("bucket", key), options, body).version

    def put_parts(self, parts: list[bytes], encrypted: bool = False) -> Version:
        zapfs, target = self.zapfs, ObjectRef("bucket", b"k")
        options = WriteOptions(Attributes(storage_class="COLD"), encryption=SEALED if encrypted else None)
        upload = zapfs.multipart.create(zapfs.call(), target, options, "", "")
        to, chosen = UploadTarget(target, upload.upload_id.hex()), []
        for number, data in enumerate(parts, 1):
            body = UploadBody(BytesBody(data), NOTHING_DECLARED)
            chosen.append(RequestedPart(number, zapfs.multipart.upload_part(zapfs.call(), to, number, body).part.etag))
        zapfs.multipart.complete(zapfs.call(), to, chosen)
        return self.current()

    def current(self, key: bytes = b"k") -> Version:
        return self.zapfs.store.current(self.zapfs.store.bucket_get("bucket").bucket_id, key)

    def work(self, turns: int = 5) -> None:
        """Do everything that is due, and release what is not needed any more."""
        for _ in range(turns):
            self.worker.step()
            self.worker.wait()
            self.zapfs.later(301)  # garbage collection waits for readers
            self.zapfs.gc.run(hurry=True)

    def check(self) -> None:
        self.zapfs.check(TierCheck(self.zapfs.store, self.known, self.remote))

    def restore(self, days: int) -> bool:
        return self.restorer.restore(self.zapfs.call(), ObjectRef("bucket", b"k"), days).was_here

    def refusal(self) -> str:
        with pytest.raises(S3Error) as refused:
            self.zapfs.get(b"k")
        return refused.value.code

    def admin(self) -> TierAdmin:
        """What `zapfs admin tier` uses; it knows the tiers of `known`."""
        cluster = DryRunCluster(ClusterState(remotes={"there": REMOTE}, tiers=dict(self.known)))
        commands = CommandSubmitter(cluster, self.zapfs.sources, CredentialGenerator(str, str, os.urandom))
        return TierAdmin(commands, self.zapfs.store, self.remote)
