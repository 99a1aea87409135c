"""Seeded accidents with the files of ZapFS. Manual: docs/internals/accidents.md."""
