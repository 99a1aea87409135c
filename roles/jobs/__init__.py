"""Builds the background jobs: lifecycle, events, bucket migration, replication and tiering."""
