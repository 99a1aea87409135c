"""Connects the stores and devices of a node to its processes."""
