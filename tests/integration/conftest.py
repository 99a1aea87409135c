"""The shared server and its clients."""

from tests.support.server_fixtures import bucket, own_server, s3, server, shell, tree

__all__ = ["bucket", "own_server", "s3", "server", "shell", "tree"]
