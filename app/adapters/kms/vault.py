"""The transit engine of HashiCorp Vault and OpenBao.

https://developer.hashicorp.com/vault/api-docs/secret/transit
"""

import base64
import binascii
import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from app.adapters.kms.service_http import ServiceHttp, read_secret
from app.core.errors import Unavailable
from app.core.key_services import ServiceAddress
from app.core.limits import KMS_MATERIAL_BYTES
from app.ports.key_services import CredentialsRefused, KeyRefused


class VaultTransit:
    """See KeyService. The token's file is read for each request, as an agent may replace it."""

    def __init__(self, address: ServiceAddress, token_file: str) -> None:
        self._address = address
        self._token_file = token_file
        self._http = ServiceHttp(address.url, address.options.get("ca", ""))

    def create(self, key: str) -> str:
        """See KeyService."""
        return str(self._call("datakey/wrapped", key, {"bits": 8 * KMS_MATERIAL_BYTES}).get("ciphertext", ""))

    def decrypt(self, key: str, ciphertext: str) -> bytes:
        """See KeyService."""
        try:
            secret = base64.b64decode(self._call("decrypt", key, {"ciphertext": ciphertext})["plaintext"])
        except (KeyError, binascii.Error) as error:
            raise Unavailable(f"{self._address.url} did not return a valid Vault response") from error
        return secret

    def keep_access(self) -> float | None:
        """See KeyService. A token that cannot be renewed is looked up instead."""
        try:
            seconds = (self._send("auth/token/renew-self", {}).get("auth") or {}).get("lease_duration")
        except CredentialsRefused:
            raise
        except KeyRefused:
            seconds = (self._send("auth/token/lookup-self", None).get("data") or {}).get("ttl")
        return float(seconds) if isinstance(seconds, int) and seconds else None

    def _call(self, operation: str, key: str, about: Mapping[str, Any]) -> dict[str, Any]:
        response = self._send(f"{self._address.place}/{operation}/{quote(key, safe='')}", about)
        found = response.get("data")
        if not isinstance(found, dict):
            raise Unavailable(f"{self._address.url} did not return a valid Vault response")
        return found

    def _send(self, path: str, about: Mapping[str, Any] | None) -> dict[str, Any]:
        headers = {"X-Vault-Token": read_secret(self._token_file), "X-Vault-Request": "true"}
        if namespace := self._address.options.get("namespace"):
            headers["X-Vault-Namespace"] = namespace
        status, response = self._http.send(
            f"/v1/{path}", None if about is None else json.dumps(about).encode(), headers
        )
        if status == 200:
            return response
        reason = " ".join(f"{status} {' '.join(map(str, response.get('errors') or ()))}".split())
        # OpenBao and older versions of Vault do not say "invalid token", but begin a policy's denial with a count.
        if status == 403 and ("invalid token" in reason or response.get("errors") == ["permission denied"]):
            raise CredentialsRefused(f"{path}: {reason}; put a new token into {self._token_file}")
        if 400 <= status < 500 and status != 429:
            raise KeyRefused(f"{path}: {reason}")
        raise Unavailable(f"{self._address.url} returned {reason}")
