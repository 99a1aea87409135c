"""What server backups and metadata checkpoints need from a server."""
