"""Who may read what in a backup, and the listing of its contents.

Manual: docs/reference/jobs.md#restores-from-a-backup
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from itertools import islice
from typing import Any, NamedTuple

from app.backup.rules.ports import BackupLibrary, StoredBackup, StoredBackups
from app.backup.services.objects import LiveStores
from app.core import limits
from app.core.backup_destination import BackupDestination, destination_arn, parse_destination
from app.core.errors import CommandRefused, Corrupt, Missing, S3Error, Unavailable
from app.core.model import Bucket, ListedObject, Version
from app.core.policy.action_keys import NO_KEYS, ActionKeys, listing_keys
from app.core.s3.acl import ACL_CONFIG, POLICY_CONFIG
from app.core.s3.listing import end_of_prefix
from app.core.s3.versions import version_text
from app.ports.metadata import MetadataStore
from app.services.auth.authorization import AuthorizationRequest, Authorizer, require_allowed
from app.services.context import RequestContext
from app.services.lookups import all_buckets


class ContentsQuery(NamedTuple):
    """The buckets of the backup `name`, or the keys of one `bucket`. `after`: the `next` of the previous page."""

    destination: str
    name: str = ""
    bucket: str = ""
    prefix: str = ""
    versions: bool = False
    limit: int = limits.LIST_KEYS_MAX
    after: str = ""


class BackupAccess:
    """Its callers belong to the operator's account. Methods raise S3Error, CommandRefused and StoreError."""

    def __init__(self, library: BackupLibrary, here: LiveStores, guard: Authorizer) -> None:
        self.here = here
        self._library = library
        self._guard = guard

    @contextmanager
    def for_request(self, call: RequestContext, destination: str, action: str) -> Iterator[StoredBackups]:
        """Open a destination for the admin action."""
        try:
            with self._library.open(self._authorize(call, destination, action)) as backups:
                backups.manifests()
                yield backups
        except Missing as error:
            raise CommandRefused("NoSuchEntity", str(error)) from error
        except Corrupt as error:
            raise CommandRefused(
                "InvalidInput", f"{error}. Run `zapfs backup verify`, or use another backup."
            ) from error

    @contextmanager
    def for_job(self, call: RequestContext, destination: str, action: str) -> Iterator[StoredBackups]:
        """A job waits for a destination that has disappeared. Another gateway may also have it."""
        with ExitStack() as held:
            try:
                backups = held.enter_context(self._library.open(self._authorize(call, destination, action)))
            except Missing as error:
                raise Unavailable(str(error)) from error
            yield backups

    def _authorize(self, call: RequestContext, text: str, action: str) -> BackupDestination:
        """The rows of a foreign backup could name any owner, any blob and any object of a tier."""
        destination, account_id = parse_destination(text), call.caller.account_id
        require_allowed(call, AuthorizationRequest(f"admin:{action}", destination_arn(destination), account_id))
        if destination.remote:
            remote = f"arn:aws:zapfs:::remotes/{destination.remote}"
            require_allowed(call, AuthorizationRequest("admin:UseRemote", remote, account_id))
        if not call.caller.root and not self._library.is_own(destination):
            raise S3Error(
                "AccessDenied", "Only the root user can read a destination that this installation has not used."
            )
        return destination

    def bucket(self, call: RequestContext, backup: StoredBackup, name: str) -> Bucket:
        """A bucket of the backup. Only the root user sees those of other accounts."""
        with suppress(Missing):
            bucket = backup.store.bucket_get(name)
            if call.caller.root or bucket.owner == call.caller.canonical_id:
                return bucket
        text = (
            f"The backup {backup.manifest.name} has no bucket {name}. `zapfs backup list --buckets` shows its buckets."
        )
        raise S3Error("NoSuchBucket", text, fields={"BucketName": name})

    def require(
        self,
        call: RequestContext,
        saved: Bucket,
        action: str,
        version: Version | None = None,
        keys: ActionKeys = NO_KEYS,
    ) -> None:
        """Require an S3 permission on a bucket of a backup, by the bucket's present policy. If the bucket was deleted,
        its last known policy can deny but not grant."""
        if call.caller.root:
            return
        live = self.live_bucket(saved.name)
        if live is not None and live.bucket_id == saved.bucket_id:
            deciding = [live]
        else:
            configs = {kind: text for kind, text in saved.configs.items() if kind not in (POLICY_CONFIG, ACL_CONFIG)}
            deciding = [saved, replace(saved, configs=configs), *([live] if live and live.owner == saved.owner else [])]
        for bucket in deciding:
            self._guard.require_permission(call, bucket, action, version.key if version else b"", version, keys)

    def require_listing(self, call: RequestContext, saved: Bucket, prefix: str, *, versions: bool) -> None:
        """As `require`, for a listing."""
        self.require(call, saved, "s3:ListBucketVersions" if versions else "s3:ListBucket", keys=listing_keys(prefix))

    def live_bucket(self, name: str) -> Bucket | None:
        """The bucket that has this name now."""
        with suppress(Missing):
            return self.here.store.bucket_get(name)
        return None

    def contents(self, call: RequestContext, query: ContentsQuery) -> dict[str, Any]:
        """The fields of BackupContentsShape."""
        with self.for_request(call, query.destination, "ListBackupContents") as backups:
            backup, names = backups.backup(query.name), [each.name for each in backups.manifests()]
            page = self._objects(call, backup, query) if query.bucket else self._buckets(call, backup, query)
        return {"name": backup.manifest.name, "created_ms": backup.manifest.created_ms, "backups": names, **page}

    def _buckets(self, call: RequestContext, backup: StoredBackup, query: ContentsQuery) -> dict[str, Any]:
        require_allowed(call, AuthorizationRequest("s3:ListAllMyBuckets", "arn:aws:s3:::*", call.caller.account_id))
        owner = "" if call.caller.root else call.caller.canonical_id
        return bucket_page(backup.store, owner, query)

    def _objects(self, call: RequestContext, backup: StoredBackup, query: ContentsQuery) -> dict[str, Any]:
        saved = self.bucket(call, backup, query.bucket)
        self.require_listing(call, saved, query.prefix, versions=query.versions)
        return object_page(backup.store, saved, query)


def bucket_page(store: MetadataStore, owner: str, query: ContentsQuery) -> dict[str, Any]:
    """A page of the buckets of one owner, or of all for ""."""
    found = list(islice(all_buckets(store, owner, query.prefix, query.after), query.limit))
    usages = {each.name: store.bucket_usage(each.bucket_id) for each in found}
    rows = [{"name": name, "versions": used.objects, "size_bytes": used.bytes} for name, used in usages.items()]
    return {"buckets": rows, "next": found[-1].name if len(found) == query.limit else ""}


def object_page(store: MetadataStore, saved: Bucket, query: ContentsQuery) -> dict[str, Any]:
    """A page of the keys or versions of a bucket."""
    prefix = query.prefix.encode()
    (start, seq), stop = _parse_position(query.after, prefix), end_of_prefix(prefix)
    if query.versions:
        found = store.versions_scan(saved.bucket_id, start, seq, stop, query.limit)
        rows = [_row(each) | {"version_id": version_text(each), "delete_marker": each.delete_marker} for each in found]
        following = f"{found[-1].key.hex()}.{found[-1].seq}" if found else ""
    else:
        listed = store.currents_scan(saved.bucket_id, start, seq is None, stop, query.limit)
        rows, following = list(map(_row, listed)), f"{listed[-1].key.hex()}.0" if listed else ""
    return {"objects": rows, "next": following if len(rows) == query.limit else ""}


def _parse_position(after: str, prefix: bytes) -> tuple[bytes, int | None]:
    """A position outside the prefix would reveal keys that were not authorized."""
    if not after:
        return prefix, None
    with suppress(ValueError):
        key, seq = after.split(".")
        if bytes.fromhex(key).startswith(prefix) and 0 <= int(seq) < 2**63:
            return bytes.fromhex(key), int(seq)
    raise CommandRefused("InvalidInput", "after must be the value of `next` in the previous response")


def _row(entry: Version | ListedObject) -> dict[str, Any]:
    key = entry.key.decode(errors="replace")
    return {"key": key, "size_bytes": entry.size, "modified_ms": entry.modified_ms, "etag": entry.etag}
