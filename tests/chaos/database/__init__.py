"""Failures of the replicated database under load: `python -m tests.chaos.database`. Needs root."""
