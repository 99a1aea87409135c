"""A real Vitess cluster on this machine."""
