"""Backups, checkpoints and disaster recovery."""
