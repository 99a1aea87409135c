"""Starts the server with MinIO's arguments and variables. Manual: docs/minio.md."""
