"""Seeded sequences of documented commands and faults. Manual: docs/internals/operator-test.md."""
