"""Compatibility with MinIO, and moving from it."""
