"""An in-process server on twelve devices in memory, for transfers of several chunks."""

from contextlib import closing, contextmanager

from app.core.checksums import NOTHING_DECLARED
from app.core.model import Bucket
from app.core.placement.cluster_map import erasure_coded_profile, replicated_profile
from app.core.s3.headers import parse_write_options
from app.core.s3.multipart import RequestedPart
from app.services.context import ObjectRef, UploadBody
from app.services.s3.multipart import UploadTarget
from app.services.storage.storage_classes import ProfileSelector
from tests.support.in_process_server import OWNER, BytesBody, InProcessServer
from tests.support.storage.memory_cluster import placed

PROFILES = {"copies": replicated_profile(1, "STANDARD", 3), "coded": erasure_coded_profile(1, "STANDARD", 5, 4)}


@contextmanager
def spread_server(root, profile, **ground):
    """Yields the server, which has the bucket `bucket`, and its MemoryCluster."""
    with placed(PROFILES[profile], 12, **ground) as cluster, closing(InProcessServer(root, cluster.store)) as zapfs:
        zapfs.blobs.serves_clients = True
        zapfs.drafts.profiles = ProfileSelector(lambda: cluster.placement)
        zapfs.store.bucket_create(Bucket(zapfs.sources.new_id(), "bucket", OWNER.canonical_id, zapfs.now_ms))
        yield zapfs, cluster


def upload(zapfs, body, *, is_encrypted=False):
    """As the key `k`."""
    options = parse_write_options({"x-amz-server-side-encryption": "AES256"} if is_encrypted else {}, zapfs.now_ms)
    zapfs.objects.put(zapfs.call(), ObjectRef("bucket", b"k"), options, UploadBody(body, NOTHING_DECLARED))


def upload_parts(zapfs, *parts):
    """As `upload`, in parts with these bytes."""
    target = ObjectRef("bucket", b"k")
    created = zapfs.multipart.create(zapfs.call(), target, parse_write_options({}, zapfs.now_ms), "", "")
    to, stored = UploadTarget(target, created.upload_id.hex()), []
    for number, data in enumerate(parts, 1):
        part, _ = zapfs.multipart.upload_part(zapfs.call(), to, number, UploadBody(BytesBody(data), NOTHING_DECLARED))
        stored.append(RequestedPart(number, part.etag))
    zapfs.multipart.complete(zapfs.call(), to, stored)


def blobs_asked(cluster, kind):
    """The chunks for which any device has had a call of this kind."""
    return {call[1][:14] for device in cluster.devices.values() for call in device.calls if call[0] == kind}
