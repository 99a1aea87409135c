"""A session can be newer than the control state of the process that serves the console."""

from types import SimpleNamespace
from unittest.mock import Mock

from roles.admin.sessions import session_reader


def test_session_reader_waits_for_the_state_of_the_session():
    versions = iter([4, 4, 5, 6])
    cluster = SimpleNamespace(state=lambda: SimpleNamespace(version=next(versions)))
    session_reader(cluster, Mock()).catch_up(5)
    assert list(versions) == [6]
