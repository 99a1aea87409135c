"""Procedures that need both services and adapters: preparing disks, failover, backup and restore."""
