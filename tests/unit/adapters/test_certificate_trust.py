"""Clients accept the same authorities on every Python version."""

import ssl

import pytest

from app.adapters.certificate_trust import default_context


@pytest.mark.parametrize("flags", [0, ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN], ids=["3.11", "3.13"])
def test_verification_does_not_depend_on_the_defaults_of_python(monkeypatch, flags):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags = flags
    monkeypatch.setattr(ssl, "create_default_context", lambda **_: context)
    made = default_context()
    assert (made.verify_flags, made.verify_mode) == (ssl.VERIFY_X509_PARTIAL_CHAIN, ssl.CERT_REQUIRED)
