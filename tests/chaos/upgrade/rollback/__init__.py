"""Upgrades from the latest release, rolls back, upgrades again and finalizes."""
