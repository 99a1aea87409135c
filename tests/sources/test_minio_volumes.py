"""Takes over a volume of each MinIO release that conda-forge serves."""

import pytest

from tests.support.minio.minio_server import RELEASES
from tests.support.minio.takeover import check_takeover


@pytest.mark.parametrize("release", RELEASES)
def test_volume_is_taken_over(tmp_path, release):
    check_takeover(tmp_path, release)
