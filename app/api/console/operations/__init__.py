"""Pages for operators: migration, remotes, replication, tiers, KMS keys and backups."""
