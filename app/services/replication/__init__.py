"""Replication: bucket rules, the worker that sends versions, and the receiving side."""
