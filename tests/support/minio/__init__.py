"""A real MinIO, its volumes, and comparisons with it."""
