"""The machines that `zapfs node` runs: joins, voting nodes, removal, restarts and status."""
