"""Creates the buckets of the setting `buckets` when a server or gateway starts, and those of new directories in a
volume."""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from app.config.settings import Settings
from app.config.volume import with_volume_buckets
from app.core.errors import Missing, S3Error, StoreError, Unavailable
from app.core.s3.acl import ORIGINAL_POLICY_CONFIG, POLICY_CONFIG
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.runtime.minio_drives import HIDDEN
from app.runtime.telemetry.tolerated import warn_on_error
from app.services.auth.acls import AclResolver
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.context import Caller, RequestContext, RequestTrace
from app.services.s3.buckets import BucketDefaults, Buckets, NewBucket
from roles.node.inherited_config import MANAGER
from roles.node.process import WorkerProcess

_RETRY_SECONDS: Final = 1.0


def bucket_defaults(settings: Settings) -> BucketDefaults:
    """The settings of every new bucket, however it is created."""
    return BucketDefaults(settings.object_ownership, settings.block_public_access, settings.encrypt_by_default)


def start(running: WorkerProcess, store: MetadataStore, cluster: Cluster) -> Callable[[], str]:
    """Create the missing buckets now or, while that is impossible, in the background. Returns a function that gives the
    reason why they do not all exist yet, "" once they do.

    S3 workers call this too, so that none serves a request before it has tried."""
    watches = running.config.role == MANAGER and running.config.settings.data_dir.absolute().name == HIDDEN
    if not (running.config.settings.buckets or watches):
        return str
    creator = _Creator(running, store, cluster)
    if creator.unready() or creator.postponed:
        running.run_every("declared buckets", _RETRY_SECONDS, creator.retry)
    if watches:
        running.run_every("volume directories", _RETRY_SECONDS, _Creator(running, store, cluster).watch())
    return creator.unready


class _Creator:
    def __init__(self, running: WorkerProcess, store: MetadataStore, cluster: Cluster) -> None:
        self._settings, self._log = running.config.settings, running.log
        self._store = store
        self._cluster = cluster
        self._pending = list(self._settings.buckets)
        self._last_reason = ""
        self.postponed: list[str] = []  # their shard is unusable, which must not keep the others from being served
        directory = AccountDirectory(cluster)
        guard, defaults = Authorizer(store, directory), bucket_defaults(self._settings)
        self._buckets = Buckets(store, guard, AclResolver(directory), CLOCK_AND_IDS, defaults)

    def watch(self) -> Callable[[], None]:
        """A function that creates the buckets of directories made since the start. While there are none, it reads only
        a cached inode."""
        known, self._pending, seen = set(self._pending), [], (0, 0)
        settings = replace(self._settings, data_dir=self._settings.data_dir.absolute())

        def check() -> None:
            nonlocal seen
            status = settings.data_dir.parent.stat()
            if (stamp := (status.st_mtime_ns, status.st_nlink)) != seen:
                self._pending += sorted(set(with_volume_buckets(settings)[0].buckets) - known)
                known.update(self._pending)
                seen = stamp
            if self.postponed:
                self.retry()
            if self._pending and (reason := self.unready()):
                self._logged(reason)

        return check

    def retry(self) -> None:
        """As `unready`, and try to create the postponed buckets too."""
        self.unready()
        root = self._root() if self.postponed else None
        if root is None:
            return
        for name in list(self.postponed):
            with warn_on_error("bucket not created", S3Error, StoreError):
                self._create(name, root)
                self.postponed = [other for other in self.postponed if other != name]

    def unready(self) -> str:
        """Try to create the rest. A shared database is used only once it is bound: from then on the store refuses one
        that is empty, older or foreign, so the buckets never make such a database look like the right one."""
        state, settings = self._cluster.state(), self._settings
        if state.site.is_read_only:  # its buckets are those of the other site
            self._pending = []
        root = self._root() if self._pending else None
        for name in list(self._pending):
            if root is None or ((settings.metadata_url or settings.node_id) and not state.database_id):
                return f"bucket {name} (setting buckets) cannot be created before the database is verified"
            try:
                self._create_or_postpone(name, root)
            except (S3Error, StoreError) as error:
                cause = getattr(error, "code", type(error).__name__)
                return self._logged(f"bucket {name} (setting buckets) cannot be created: {cause}")
            self._pending = [other for other in self._pending if other != name]
        return ""

    def _logged(self, reason: str) -> str:
        """A start waits for these buckets, and /ready does not name them."""
        if reason != self._last_reason:
            self._last_reason = reason
            self._log.write("warning", "bucket not created", reason=reason)
        return reason

    def _root(self) -> Caller | None:
        root = next((account for account in self._cluster.state().accounts.values() if account.root), None)
        return None if root is None else Caller(root.account_id, root.canonical_id, root.shown_name, "", root=True)

    def _create_or_postpone(self, name: str, root: Caller) -> None:
        try:
            self._create(name, root)
        except Unavailable:
            if len(self._store.by_shard()) == 1:
                raise
            self.postponed.append(name)

    def _policy(self, name: str) -> dict[str, bytes]:
        level = dict(entry.split(":") for entry in self._settings.anonymous_access).get(name)
        if level in (None, "none", "private") or self._settings.block_public_access:
            return {}
        from app.core.policy import anonymous_access, minio_buckets  # most servers do not need them

        text = json.dumps({"Version": "2012-10-17", "Statement": anonymous_access.with_level([], name, "", str(level))})
        policy = minio_buckets.effective_policy(text).encode()
        return {POLICY_CONFIG: policy, ORIGINAL_POLICY_CONFIG: minio_buckets.original_document(text.encode(), policy)}

    def _create(self, name: str, root: Caller) -> None:
        with suppress(Missing):
            self._store.bucket_get(name)
            return
        try:
            self._buckets.create(
                RequestContext(root, "", now_ms(), RequestTrace()), name, NewBucket(configs=self._policy(name))
            )
        except S3Error as error:
            if error.code not in ("BucketAlreadyOwnedByYou", "BucketAlreadyExists"):  # another process was first
                raise
        else:
            self._log.write("info", "bucket created", reason=f"{name} is in the setting buckets")
