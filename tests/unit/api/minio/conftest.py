import pytest

from tests.support.minio.minio_admin import in_process_admin


@pytest.fixture
def admin(tmp_path):
    with in_process_admin(tmp_path) as running:
        yield running
