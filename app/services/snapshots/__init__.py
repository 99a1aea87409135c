"""Bucket snapshots: taking, locking, scheduling and comparing them."""
