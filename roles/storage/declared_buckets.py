"""Creates the buckets of the setting `buckets` when a server or gateway starts."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from app.config.settings import Settings
from app.core.errors import Missing, S3Error, StoreError
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.services.auth.acls import AclResolver
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import Authorizer
from app.services.context import Caller, RequestContext, RequestTrace
from app.services.s3.buckets import BucketDefaults, Buckets, NewBucket
from roles.node.process import WorkerProcess

_RETRY_SECONDS: Final = 1.0


def bucket_defaults(settings: Settings) -> BucketDefaults:
    """The settings of every new bucket, however it is created."""
    return BucketDefaults(settings.object_ownership, settings.block_public_access, settings.encrypt_by_default)


def start(running: WorkerProcess, store: MetadataStore, cluster: Cluster) -> Callable[[], str]:
    """Create the missing buckets now or, while that is impossible, in the background. Returns a function that gives the
    reason why they do not all exist yet, "" once they do.

    S3 workers call this too, so that none serves a request before it has tried."""
    if not running.config.settings.buckets:
        return str
    creator = _Creator(running, store, cluster)
    if creator.unready():
        running.run_every("declared buckets", _RETRY_SECONDS, creator.unready)
    return creator.unready


class _Creator:
    def __init__(self, running: WorkerProcess, store: MetadataStore, cluster: Cluster) -> None:
        self._settings, self._log = running.config.settings, running.log
        self._store = store
        self._cluster = cluster
        self._pending = list(self._settings.buckets)
        directory = AccountDirectory(cluster)
        guard, defaults = Authorizer(store, directory), bucket_defaults(self._settings)
        self._buckets = Buckets(store, guard, AclResolver(directory), CLOCK_AND_IDS, defaults)

    def unready(self) -> str:
        """Try to create the rest. A shared database is used only once it is bound: from then on the store refuses one
        that is empty, older or foreign, so the buckets never make such a database look like the right one."""
        state, settings = self._cluster.state(), self._settings
        root = next((account for account in state.accounts.values() if account.root), None) if self._pending else None
        for name in list(self._pending):
            if root is None or ((settings.metadata_url or settings.node_id) and not state.database_id):
                return f"bucket {name} (setting buckets) cannot be created before the database is verified"
            try:
                self._create(name, Caller(root.account_id, root.canonical_id, root.shown_name, "", root=True))
            except (S3Error, StoreError) as error:  # /ready is public, and the text may name the database's address
                return (
                    f"bucket {name} (setting buckets) cannot be created: {getattr(error, 'code', type(error).__name__)}"
                )
            self._pending = [other for other in self._pending if other != name]
        return ""

    def _create(self, name: str, root: Caller) -> None:
        with suppress(Missing):
            self._store.bucket_get(name)
            return
        try:
            self._buckets.create(RequestContext(root, "", now_ms(), RequestTrace()), name, NewBucket())
        except S3Error as error:
            if error.code not in ("BucketAlreadyOwnedByYou", "BucketAlreadyExists"):  # another process was first
                raise
        else:
            self._log.write("info", "bucket created", reason=f"{name} is in the setting buckets")
