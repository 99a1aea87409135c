"""Finds the processes of a server."""

from tests.support.server import Server, parents_of


def masters(server: Server) -> list[int]:
    """The two gunicorn masters."""
    assert server.process is not None
    return [pid for pid, parent in parents_of(server.pids()).items() if parent == server.process.pid]
