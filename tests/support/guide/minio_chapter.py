"""The application of docs/guide/minio.md, and the steps of each method, which different tests run."""

from tests.support.wire.signer import Credentials

GALLERY = Credentials("gallery", "gallery-secret-key")
TAKEOVER = ("check", "takeover-status", "free")
MIGRATION = ("preview", "copy", "switch", "finish", "back")
SAME_DISKS = ("shared-devices", "shared-preview", "bucket-preview", "bucket-copy", "bucket-finish", "bucket-delete")
