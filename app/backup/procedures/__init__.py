"""Server backups and metadata checkpoints of `zapfs server`: creating them online, restoring them offline."""
