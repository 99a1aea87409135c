"""Bucket migration from real Garage and SeaweedFS servers: `make sources`."""
