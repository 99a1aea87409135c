"""The endpoint that lists the buckets of a remote with their sizes."""

from dataclasses import asdict

from app.api.admin.endpoints import SYSTEM_FIELDS, AdminRequest, Endpoint, Shape, build_endpoints
from app.ports.remotes import Remotes
from app.services.bucket_migration.survey import survey


class RemoteBucketShape(Shape):
    """The current objects of a bucket. `accuracy`: exact, estimate (MinIO's last scan, whose size includes older
    versions), minimum (the listing was cut short) or unknown."""

    name: str
    objects: int
    bytes: int
    accuracy: str


class RemoteBucketsShape(Shape):
    """The buckets of a remote. `minio`: its access key can use MinIO's admin API."""

    buckets: list[RemoteBucketShape]
    minio: bool


def remote_bucket_endpoints(remotes: Remotes) -> list[Endpoint]:
    """For nodes that run bucket migrations."""

    def listed(request: AdminRequest) -> RemoteBucketsShape:
        buckets, minio = survey(remotes, request.path_parameters["name"])
        return RemoteBucketsShape(buckets=[RemoteBucketShape(**asdict(each)) for each in buckets], minio=minio)

    summary = "List the buckets of a remote with their sizes."
    return build_endpoints(
        SYSTEM_FIELDS,
        ("GET", "/remotes/{name}/buckets", "ListRemoteBuckets", summary, listed, None, RemoteBucketsShape),
    )
