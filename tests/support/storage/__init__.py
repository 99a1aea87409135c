"""Disks, chunk stores and placement."""
