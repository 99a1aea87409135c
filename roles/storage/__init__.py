"""Opens the stores, and prepares and monitors the disks of a node."""
