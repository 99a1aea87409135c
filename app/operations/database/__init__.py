"""Selects, verifies and recovers the metadata database, and maintains its standbys."""
