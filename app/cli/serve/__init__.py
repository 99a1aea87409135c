"""The commands that start a role, and the supervisor of its processes."""
