"""Compares what the database expects with what can be read, and records the losses.

Manual: docs/reference/health.md.
"""
