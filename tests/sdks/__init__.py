"""Real programs of other ecosystems: MinIO's SDKs and OpenTofu. Run them with `make sdks`."""
