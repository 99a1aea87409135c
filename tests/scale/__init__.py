"""Costs at two store sizes ten times apart: `make scale`."""
