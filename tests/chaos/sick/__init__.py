"""A machine that is alive, but badly connected or starved: `python -m tests.chaos.sick`. Needs root."""
