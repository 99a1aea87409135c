"""The paths of MinIO's own APIs. In path-style requests they collide with keys of a bucket named `minio`."""

import re
from typing import Final

PREFIX: Final = "/minio/"
_HEALTH: Final = re.compile(r"/minio/health/(live|ready|cluster|cluster/read)/?(?:\?|\Z)")
_CALLS: Final = re.compile(r"/minio/(?:(?:admin|kms)/v[0-9]+/|(?:v2/metrics|metrics/v3|prometheus/metrics)(?:[/?]|\Z))")
SETTING_HINT: Final = (
    "To use MinIO's health checks and admin API, enable the setting minio_compatibility "
    "(ZAPFS_MINIO_COMPATIBILITY=true)."
)


def health_check_of(target: str) -> str:
    """The health check that a request target names, such as "ready"; "" for none."""
    found = _HEALTH.match(target)
    return found[1] if found else ""


def is_reserved(target: str) -> bool:
    """Whether a request target belongs to one of MinIO's APIs."""
    return bool(_HEALTH.match(target) or _CALLS.match(target))
