"""The commands of `zapfs admin remote`."""

import pytest

from app.cli.admin.remote_commands import REMOTE_COMMANDS


def test_a_secret_that_was_given_as_a_file_name_is_not_repeated():
    given = {"name": "old", "url": "https://old.example.com", "access_key": "AK", "secret_key_file": "the-secret"}
    with pytest.raises(ValueError, match="takes the name of a readable file") as raised:
        REMOTE_COMMANDS["add"].content(given)
    assert "the-secret" not in str(raised.value)
