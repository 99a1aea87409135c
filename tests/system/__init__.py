"""Tests of real processes that need other programs, root or much time: `make test-system`."""
