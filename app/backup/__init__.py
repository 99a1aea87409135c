"""Backups and checkpoints. The store does not depend on them: docs/internals/backup.md."""
