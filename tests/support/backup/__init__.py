"""Servers, clusters and destinations for tests of backups."""
