"""A move to Vitess, a Reshard and the crash of a primary, under load: `python -m tests.chaos.resharding`."""
