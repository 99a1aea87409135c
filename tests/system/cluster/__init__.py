"""Managers, file hosts and the database of a cluster."""
