"""A single server: its command, disks and database."""
