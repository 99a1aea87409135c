"""Seeded accidents with the files of ZapFS."""
