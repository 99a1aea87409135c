"""Sealed bodies. The parity tests check the format against real clients."""

import os

import gevent
import pytest
from gevent.event import Event

from app.api.minio import sealing
from app.api.minio.sealing import DERIVATIONS_WAITING_MAX, PBKDF2_AES, BodySealer, derive_key
from app.core.errors import S3Error

FRAGMENT = 16 * 1024


class Inline:
    """Runs jobs in the caller, after `opened` is set."""

    def __init__(self):
        self.opened, self.started = Event(), 0

    def call(self, function, *arguments):
        self.started += 1
        self.opened.wait()
        return function(*arguments)


@pytest.fixture
def sealer():
    pool = Inline()
    pool.opened.set()
    return BodySealer(pool, os.urandom)


@pytest.mark.parametrize(
    ("algorithm", "size"),
    [(sealing.ARGON2_CHACHA, 1), (PBKDF2_AES, FRAGMENT), (PBKDF2_AES, FRAGMENT + 1), (PBKDF2_AES, 3 * FRAGMENT)],
)
def test_message_opens_to_its_content(sealer, algorithm, size):
    content = b"x" * size
    assert sealer.open("secret", sealer.seal(derive_key("secret", bytes(32), algorithm), content))[0] == content


def test_changed_or_shortened_message_is_rejected(sealer):
    message = sealer.seal(derive_key("secret", bytes(32), PBKDF2_AES), bytes(FRAGMENT + 1))
    without_last, unknown_algorithm = message[:-17], message[:32] + b"\x03" + message[33:]
    for damaged in (b"", message[:41], without_last, message[:-1], message + b"x", unknown_algorithm):
        with pytest.raises(S3Error, match="not encrypted"):
            sealer.open("secret", damaged)
    with pytest.raises(S3Error, match="not encrypted"):
        sealer.open("another", message)


def test_one_key_is_derived_at_a_time_and_the_queue_is_bounded():
    pool = Inline()
    sealer = BodySealer(pool, os.urandom, lambda *_: "key")
    waiting = [gevent.spawn(sealer.new_key, "secret") for _ in range(DERIVATIONS_WAITING_MAX)]
    gevent.idle()
    with pytest.raises(S3Error, match="SlowDown"):
        sealer.new_key("secret")
    assert pool.started == 1
    pool.opened.set()
    assert {each.get() for each in waiting} == {"key"} == {sealer.new_key("secret")}
