"""Requests on disks and networks that take time."""
