"""Stored formats of server backups and metadata checkpoints: docs/internals/backup.md."""
