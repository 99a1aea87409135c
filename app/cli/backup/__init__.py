"""`zapfs backup` and `zapfs checkpoint`."""
