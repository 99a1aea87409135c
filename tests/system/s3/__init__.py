"""S3 features on a real server."""
