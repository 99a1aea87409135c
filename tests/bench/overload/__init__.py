"""ZapFS and MinIO under overload; see __main__.py."""
