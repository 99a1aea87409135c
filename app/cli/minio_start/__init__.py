"""Starts the server with MinIO's arguments and variables. Manual: docs/reference/minio.md."""
