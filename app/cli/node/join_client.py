"""Sends the join request of this machine to the managers that its token names."""

import json
import os
import time
from collections.abc import Callable
from dataclasses import replace
from http.client import HTTPException
from typing import Final
from urllib.parse import urlsplit

from app.adapters.cluster import joining
from app.adapters.cluster.joining import TokenText
from app.cli.output import print_error
from app.core.cluster.joins import JoinGrant, JoinPeer, JoinRequest
from app.core.cluster.machine_ports import DEFAULT_PORTS, describe_ports, firewall_advice
from app.core.errors import Corrupt
from app.operations.clock import now_ms
from app.operations.node.data_dir import CannotStart
from app.runtime.local_http import connect_locally

_REQUEST_SECONDS: Final = 20.0  # a replacement waits for new heartbeats
_RETRY_SECONDS: Final = 2.0
_RESPONSE_BYTES_MAX: Final = 1 << 20
_PROBE_TIMEOUTS_MAX: Final = 2
Post = Callable[[str, bytes], tuple[int, bytes]]
"""(URL of a manager, message) -> status and body. Raises OSError, HTTPException."""


def post(url: str, message: bytes) -> tuple[int, bytes]:
    """The manager's certificate is not verified, because the token authenticates its response."""
    parts = urlsplit(url)
    address = parts.hostname or "", parts.port or 0
    connection = connect_locally(address, _REQUEST_SECONDS, encrypted=parts.scheme == "https")
    try:
        connection.request("POST", joining.JOIN_PATH, message, {"content-type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read(_RESPONSE_BYTES_MAX)
    finally:
        connection.close()


class JoinClient:
    """Methods raise CannotStart. `patience_s`: how long the managers may be unreachable or without a leader."""

    def __init__(self, token: TokenText, private_key: bytes, patience_s: float, send: Post = post) -> None:
        self._token = token
        self._private_key = private_key
        self._patience_s = patience_s
        self._send = send
        self._urls = list(token.urls)

    def check(self, request: JoinRequest) -> None:
        """Find out whether the machine would be admitted, and whether large packets pass. Changes nothing."""
        self.join(replace(request, is_dry_run=True))
        probe = replace(request, is_dry_run=True, is_probe=True)
        for _ in range(_PROBE_TIMEOUTS_MAX):
            try:
                self._send(
                    self._urls[0], joining.encode_request(self._token, replace(probe, now_ms=now_ms()), os.urandom)
                )
            except TimeoutError:
                self.join(replace(request, is_dry_run=True))  # the manager may have stopped instead
            except (OSError, HTTPException) as error:
                raise CannotStart(f"{self._urls[0]} has stopped responding: {error}. Repeat the command") from error
            else:
                return
        host = urlsplit(self._urls[0]).hostname
        raise CannotStart(
            f"small packets reach {host}, but large ones are lost, probably because of an MTU mismatch. Find the "
            f"largest size with `ping -M do -s 1472 {host}`, and set that size plus 28 on all machines with "
            "`ip link set DEVICE mtu SIZE`"
        )

    def probe_ports(self, request: JoinRequest) -> tuple[JoinPeer, ...]:
        """Let all machines that are up connect to this one, which must listen on its ports, and print the warnings
        about its join. Changes nothing."""
        grant = self.join(replace(request, is_dry_run=True, is_listening=True))
        for warning in grant.warnings:
            print_error(f"warning: {warning}")
        return grant.peers

    def join(self, request: JoinRequest) -> JoinGrant:
        """It may be repeated with the same key."""
        deadline = time.monotonic() + self._patience_s
        shown = ""
        while True:
            reasons = []
            for url in list(self._urls):
                outcome = self._ask(url, replace(request, now_ms=now_ms()))
                if isinstance(outcome, JoinGrant):
                    self._urls.sort(key=url.__ne__)
                    return outcome
                reasons.append(f"{url}: {outcome}")
            reason = "; ".join(reasons)
            if time.monotonic() >= deadline:
                advice = firewall_advice("each machine of the cluster", [request.address], DEFAULT_PORTS)
                raise CannotStart(
                    f"no manager has accepted the request ({reason}). Check that the cluster is running. This machine "
                    f"needs {describe_ports(DEFAULT_PORTS)}: {advice}. Then repeat the command with the same token"
                )
            if reason != shown:
                shown = reason
                print_error(f"waiting for a manager ({reason})")
            time.sleep(_RETRY_SECONDS)

    def _ask(self, url: str, request: JoinRequest) -> JoinGrant | str:
        """Returns the reason if a later attempt may succeed."""
        try:
            status, body = self._send(url, joining.encode_request(self._token, request, os.urandom))
            if status == 200:
                return joining.decode_grant(self._token.secret, self._private_key, body)
            refusal = str(json.loads(body)["message"])
        except (OSError, HTTPException, Corrupt) as error:
            return str(error) or type(error).__name__
        except (ValueError, LookupError, TypeError):
            return "the response is not from a ZapFS manager"
        if status in (400, 409):
            raise CannotStart(refusal)
        return refusal
