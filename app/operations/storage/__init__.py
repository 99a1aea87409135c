"""Opens the stores, and prepares the disks of a node."""
