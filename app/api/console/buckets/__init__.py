"""Console pages for buckets and their settings."""
