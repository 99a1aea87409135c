"""The tests replace sources as a restart of the server would, without closing them."""

from app.adapters.minio_volume.source import VolumeSource
from tests.support.descriptors import close_after_test

_sources = close_after_test(VolumeSource)
