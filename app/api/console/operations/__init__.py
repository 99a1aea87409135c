"""Pages for operators: migration, remotes, replication, tiers, KMS keys, backups and the second site."""
