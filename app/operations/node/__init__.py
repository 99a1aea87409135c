"""The data directory of a node, its other database directories, and its secrets."""
