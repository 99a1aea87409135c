"""Measures where the disk space is."""
