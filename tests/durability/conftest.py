"""Makes the starts of a server quick."""

import hashlib

import pytest

from app.adapters.metadata import sqlite
from app.core.limits import MIB


@pytest.fixture(autouse=True)
def _cheap_starts(monkeypatch):
    scrypt = hashlib.scrypt
    monkeypatch.setattr(hashlib, "scrypt", lambda secret, **options: scrypt(secret, **options | {"n": 2}))
    monkeypatch.setattr(sqlite, "WAL_BYTES_MAX", 4 * MIB)
