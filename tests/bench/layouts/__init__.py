"""ZapFS and MinIO with redundancy, in the same layouts."""
