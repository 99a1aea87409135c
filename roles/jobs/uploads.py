"""Starts the expiry of abandoned multipart uploads, and what protects active ones from it in each S3 worker."""

from functools import partial
from typing import Final

import gevent

from app.config.settings import Settings
from app.core import limits
from app.core.model import BucketId
from app.core.s3.incomplete_uploads import IncompleteUpload
from app.operations.clock import CLOCK_AND_IDS
from app.ports.metadata import MetadataStore
from app.runtime.telemetry.metrics import Readings
from app.services.background.abandoned_uploads import AbandonedUploads, ExpirySettings
from app.services.lookups import all_buckets
from app.services.s3.active_uploads import ActiveUploads
from roles.node.clock import clock_guard
from roles.node.components import Component
from roles.node.process import WorkerProcess

_INTERVAL_SECONDS_MAX: Final = 900
_INTERVALS_PER_EXPIRY: Final = 4  # see app/services/s3/active_uploads.py


def start_marks(running: WorkerProcess, store: MetadataStore) -> ActiveUploads:
    """For an S3 worker."""
    interval_s = _interval_s(running.config.settings)
    active = ActiveUploads(store, CLOCK_AND_IDS, interval_s)
    running.run_job("active uploads", interval_s, active.run)
    running.at_end(active.close)
    return active


def start_expiry(running: WorkerProcess, store: MetadataStore) -> AbandonedUploads:
    """For an agent process with the metadata database."""
    settings = running.config.settings

    names: dict[BucketId, str] = {}

    def log(upload: IncompleteUpload) -> None:
        if upload.bucket_id not in names:
            names.update((bucket.bucket_id, bucket.name) for bucket in all_buckets(store))
        key = upload.key.decode(errors="replace")
        reason = f"upload {upload.upload_id.hex()} of the key {key!r} had {upload.parts} parts of {upload.bytes} bytes"
        running.log.write("info", "abandoned upload aborted", bucket=names.get(upload.bucket_id, ""), reason=reason)

    options = ExpirySettings(
        expiry_s=settings.upload_expiry_s,
        minio_expiry_s=settings.minio_upload_expiry_s,
        clock_jump_ms=clock_guard(running, store).jump_ms,
        pause=lambda rows: gevent.sleep(rows / limits.SWEEP_ROWS_PER_SECOND),
        expired=log,
    )
    uploads = AbandonedUploads(store, CLOCK_AND_IDS, options)
    running.run_job("abandoned uploads", _interval_s(settings), uploads.run).run_now()
    return uploads


def component(uploads: AbandonedUploads) -> Component:
    """The metrics and the condition."""
    return Component("abandoned uploads", gauges=partial(_gauges, uploads), conditions=lambda: uploads.conditions)


def _gauges(uploads: AbandonedUploads) -> Readings:
    return {
        "zapfs_upload_expiry_seconds": ("Expiry of abandoned multipart uploads; 0 if it is off.", uploads.expiry_s()),
        "zapfs_uploads_expired_total": ("Abandoned multipart uploads that this node has aborted.", uploads.expired),
    }


def _interval_s(settings: Settings) -> float:
    expiry_s = settings.minio_upload_expiry_s if settings.upload_expiry_s is None else settings.upload_expiry_s
    return min(expiry_s / _INTERVALS_PER_EXPIRY, _INTERVAL_SECONDS_MAX) if expiry_s else _INTERVAL_SECONDS_MAX
