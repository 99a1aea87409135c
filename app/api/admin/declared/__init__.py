"""Declared state: makes the buckets, users, groups and policies of an account match a document, and exports them."""
