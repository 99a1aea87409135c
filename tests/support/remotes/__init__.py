"""Other S3 servers and webhooks, and servers that use them."""
