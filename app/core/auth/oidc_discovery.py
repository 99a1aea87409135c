"""The configuration document of an OpenID Connect issuer.

https://openid.net/specs/openid-connect-discovery-1_0.html
"""

import json
from typing import Any


def discovery_url(issuer: str) -> str:
    """Where an issuer has its configuration."""
    return issuer.rstrip("/") + "/.well-known/openid-configuration"


def read_configuration(document: bytes, issuer: str) -> dict[str, Any]:
    """The configuration of this issuer. Raises ValueError with the reason for anything else."""
    found = read_object(document)
    if found.get("issuer") != issuer:
        raise ValueError(f"identifies itself as {str(found.get('issuer'))[:200]}, not {issuer}")
    return found


def read_object(document: bytes) -> dict[str, Any]:
    """A JSON object. Raises ValueError."""
    try:
        value = json.loads(document)
    except (ValueError, RecursionError):
        value = None
    if not isinstance(value, dict):
        raise ValueError("did not return a JSON object")
    return value
