"""MinIO's health checks and admin API on the S3 port, translated to the existing services.

See docs/reference/minio.md.
"""
