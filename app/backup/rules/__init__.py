"""Values and rules of metadata checkpoints and server backups."""
