"""Replication, tiers, bucket migration and event brokers."""
