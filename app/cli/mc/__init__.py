"""The commands of MinIO's client that init scripts use. Manual: docs/minio.md."""
