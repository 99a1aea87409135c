"""Commands as bytes: every class there and back, and nothing else made of what somebody sends."""

import json
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from app.adapters.cluster import state_file
from app.core.cluster import CreateAccount, Who
from app.core.cluster.commands import DeleteInline
from app.core.errors import Corrupt


@pytest.mark.system
@pytest.mark.parametrize("kind", state_file.COMMAND_CLASSES.values(), ids=state_file.COMMAND_CLASSES)
def test_every_command_round_trips(kind: type[Any]):
    @settings(max_examples=10, deadline=None, suppress_health_check=[HealthCheck.too_slow])
    @given(st.from_type(kind))
    def there_and_back(command: Any) -> None:
        again = state_file.decode_command(state_file.encode_command(command))
        assert again == command
        assert type(again) is kind

    there_and_back()


@pytest.mark.parametrize(
    "document",
    [
        b"",
        b"\xff\x00",
        b"[]",
        b"{}",
        b"[" * 100_000,
        b'{"form":2,"kind":"DeleteAccount","is":{},"command":{"command_id":"c","name":"n"}}',
        b'{"form":1,"kind":"Popen","is":{},"command":{"args":"true"}}',
        b'{"form":1,"kind":"DeleteAccount","is":{},"command":{"command_id":"c"}}',
        b'{"form":1,"kind":"DeleteAccount","is":{},"command":{"command_id":"c","name":"n","later":1}}',
        b'{"form":1,"kind":"DeleteAccount","is":{},"command":{"command_id":"c","name":7}}',
        b'{"form":1,"kind":"DeleteAccount","is":{"name":"User"},"command":{"command_id":"c","name":"n"}}',
        b'{"form":1,"kind":"Create","is":{"entity":"Account"},"command":{}}',
    ],
)
def test_unknown_command_is_rejected(document: bytes):
    with pytest.raises(Corrupt):
        state_file.decode_command(document)


def test_the_form_of_a_command_on_disk_does_not_change():
    """Logs written by this release are read by the next: this document is one of them."""
    document = (
        b'{"form":1,"kind":"DeleteInline","is":{},"command":{"command_id":"c1","who":["a","user","u"],"policy":"p"}}'
    )
    command = DeleteInline("c1", Who("a", "user", "u"), "p")
    assert state_file.encode_command(command) == document
    assert state_file.decode_command(document) == command
    assert json.loads(document)["kind"] != CreateAccount.__name__
