"""`zapfs node`: one command and one service for all roles of a machine. Manual: docs/reference/cluster.md."""
