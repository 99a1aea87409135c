"""What a gateway reports about the members of a database."""

from contextlib import closing

from app.adapters.metadata.mysql_replicas import DatabaseObserver


def observe_database(address):
    """One observation with new connections."""
    with closing(DatabaseObserver(lambda: 0.0)) as observer:
        return observer.observe(address)
