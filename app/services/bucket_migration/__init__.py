"""Bucket migration: copies a bucket from another S3 server while clients use it, and verifies the result."""
