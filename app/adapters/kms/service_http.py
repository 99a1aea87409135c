"""Requests to key services: JSON by POST over persistent connections, with TLS verification."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from app.adapters.client_tls import client_context, context_with
from app.core import limits
from app.core.errors import Unavailable
from app.core.typed_text import parse_secret
from app.runtime.pem_files import parse_further_authorities, read_file


class ServiceHttp:
    """Posts to one service. `ca`: file with further certificate authorities, "" for none."""

    def __init__(self, url: str, ca: str) -> None:
        self._url = url
        self._ca = ca
        self._pool: Any = None

    def send(self, path: str, body: bytes | None, headers: Mapping[str, str]) -> tuple[int, dict[str, Any]]:
        """POST a body, or GET without one. Status and JSON of the response. Raises Unavailable."""
        import urllib3  # here, because it takes 2 MiB of memory and most servers have no such service

        for name, value in headers.items():
            if len(value.splitlines()) > 1:  # the HTTP client's own error would quote the value
                raise Unavailable(f"{self._url}: the value for {name} has more than one line; correct the token file")
        try:
            if self._pool is None:
                context = context_with(read_file(self._ca, parse_further_authorities)) if self._ca else client_context()
                self._pool = urllib3.PoolManager(ssl_context=context, maxsize=4)
            response = self._pool.urlopen(
                "GET" if body is None else "POST",
                self._url + path,
                body=body,
                headers=headers,
                redirect=False,
                # The service may have closed a kept connection. Every request here is safe to repeat.
                retries=urllib3.Retry(1, redirect=0, status=0, allowed_methods=None),
                timeout=limits.KEY_SERVICE_SECONDS_MAX,
            )
            found = json.loads(response.data or b"{}")
        except (urllib3.exceptions.HTTPError, OSError, ValueError) as error:
            raise Unavailable(f"{self._url}: {getattr(error, 'reason', error)}") from error
        if not isinstance(found, dict):
            raise Unavailable(f"{self._url} did not return a valid key service response")
        return response.status, found


def read_secret(path: str) -> str:
    """The content of a file that may be replaced at any time. Raises Unavailable."""
    try:
        return parse_secret(Path(path).read_bytes())
    except (OSError, ValueError) as error:
        raise Unavailable(f"{path} cannot be read: {error}") from error
