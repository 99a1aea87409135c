"""Describes all versions of a bucket, to compare two servers."""

from typing import Any


def stacks(client: Any, bucket: str) -> list[tuple[Any, ...]]:
    """Versions and delete markers by key, newest first."""
    page = client.list_object_versions(Bucket=bucket)
    rows = [(v["Key"], v["LastModified"], v["IsLatest"], v["VersionId"], v["ETag"]) for v in page.get("Versions", ())]
    rows += [(v["Key"], v["LastModified"], v["IsLatest"], v["VersionId"], "") for v in page.get("DeleteMarkers", ())]
    return sorted(rows)
