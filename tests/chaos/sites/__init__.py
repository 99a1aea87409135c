"""A seeded model test of features in combination, on two ZapFS servers and a MinIO: `python -m tests.chaos.sites`."""
