"""What must hold after a change of roles."""

from collections.abc import Callable

from app.core.cluster import Scope
from app.core.s3.object_lock import COMPLIANCE
from app.core.site_changes import RETIRED_CONFIG
from tests.support.sites.s3_view import bucket_names, customer_key, error_code, version_target
from tests.support.sites.site_pair import SitePair
from tests.support.sites.site_server import SiteServer

_DAY_MS = 86_400_000


def assert_accepts_as_before(pair: SitePair, changed: Callable[[], object]) -> None:
    """After a planned switch, empty buckets can be deleted, and quotas have all the room that the objects leave."""
    primary = pair.primary
    for name in bucket_names(primary):
        pair.later(2)  # for which the usage is cached
        bucket = primary.store.bucket_get(name)
        if not primary.versions(bucket):
            primary.ok("DELETE", f"/{name}")
        elif (room := _room(primary, name)) is not None:
            assert error_code(primary.send("PUT", f"/{name}/room", bytes(max(room, 0) + 1))) == "QuotaExceeded"
            written = primary.ok("PUT", f"/{name}/room", bytes(max(room, 0))).headers.get("x-amz-version-id", "null")
            changed()
            primary.ok("DELETE", f"/{name}/room?versionId={written}")
        changed()


def _room(server: SiteServer, name: str) -> int | None:
    sizes = {
        each: sum(one.size for one in server.versions(server.store.bucket_get(each))) for each in bucket_names(server)
    }
    used = {Scope("bucket", name): sizes[name], Scope("account", "root"): sum(sizes.values())}
    quotas = {scope: server.state().limits_of(scope).bytes for scope in used}
    return min((quota - used[scope] for scope, quota in quotas.items() if quota), default=None)


def assert_preview_is_complete(pair: SitePair) -> None:
    """It counts exactly the versions that the promoted site does not have."""
    lost = _version_names(pair.follower) - _version_names(pair.primary)
    harms = pair.follow(dry_run=True).harm
    assert sum(harm.total for harm in harms if "versions" in harm.explanation) == len(lost)


def _version_names(server: SiteServer) -> set[object]:
    buckets = [bucket for bucket in server.buckets() if RETIRED_CONFIG not in bucket.configs]
    versions = [version for bucket in buckets for version in server.versions(bucket)]
    return {(each.bucket_id, each.key, each.seq, each.version_id, each.etag, each.modified_ms) for each in versions}


def locked_contents(server: SiteServer) -> set[object]:
    """The versions with over a day of COMPLIANCE retention that root can read, in whichever bucket."""
    found = set()
    for bucket in server.buckets():
        for version in server.versions(bucket):
            lock = version.attributes.lock
            if lock.until_ms < server.local.now_ms() + _DAY_MS:
                continue
            if lock.mode == COMPLIANCE:
                reply = server.send("GET", version_target(bucket.name, version), headers=customer_key(version))
                found |= (
                    {(version.key, version.version_id, lock.until_ms, reply.body)} if reply.status == 200 else set()
                )
    return found
