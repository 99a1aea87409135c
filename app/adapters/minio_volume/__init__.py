"""Reads the volume of a MinIO server with one drive. docs/internals/background.md describes the format."""
