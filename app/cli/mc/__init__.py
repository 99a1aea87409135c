"""The commands of MinIO's client that init scripts use. Manual: docs/reference/minio.md."""
