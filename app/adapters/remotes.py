"""Requests to other S3 servers, with boto3 over pooled connections.

The first `call` takes 45 MiB of memory and half a second of CPU, because boto3 reads the description of S3. `open` does
without boto3.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property, partial
from io import UnsupportedOperation
from typing import Any, Final

import gevent.local
from gevent.lock import Semaphore

from app.adapters.node_http import KeptConnections
from app.adapters.remote_reads import ObjectGetter, is_transient
from app.adapters.s3_client import S3Clients
from app.core.auth.sigv4 import Credentials
from app.core.cluster import ClusterState
from app.core.cluster.remotes import Remote, rate_at
from app.core.errors import Missing, Unavailable
from app.core.foreign_text import inert
from app.core.limits import MIB
from app.ports.nodes import NodeAddress, Readable
from app.ports.remotes import NO_HEADERS, RemoteRefusal
from app.runtime.tasks import Throttle
from app.runtime.transfer_activity import report_activity

_ATTEMPTS: Final = 4
_FIRST_WAIT_S: Final = 0.25  # before the second attempt; each further wait is twice as long
_sending: Final = gevent.local.local()  # `headers`: what the request of this greenlet has besides


class RemoteClocks:
    """The time sources of a remote's client.

    `minute()`: of the day, in the time zone of this machine. `monotonic()`: seconds. `pause(seconds)`. `now_s()`:
    since the epoch.
    """

    def __init__(
        self,
        minute: Callable[[], int],
        monotonic: Callable[[], float],
        pause: Callable[[float], object],
        now_s: Callable[[], float],
    ) -> None:
        self.now_s = now_s
        self.minute = minute
        self.monotonic = monotonic
        self.pause = pause


class RemoteClients:
    """app.ports.remotes.Remotes."""

    def __init__(
        self,
        state: Callable[[], ClusterState],
        unseal: Callable[[str, bytes], str],
        clocks: RemoteClocks,
        *,
        uses_proxy: bool = False,
    ) -> None:
        self._state = state
        self._unseal = unseal
        self._clocks = clocks
        self._http = KeptConnections(uses_proxy=uses_proxy)
        self._clients = S3Clients(self._http, "us-east-1", signs_bodies=False)
        self._stores: dict[str, RemoteClient] = {}

    def get(self, name: str) -> "RemoteClient":
        """See Remotes."""
        remote = self._state().remotes.get(name)
        if remote is None:
            self._stores.pop(name, None)
            raise Missing(f"there is no remote named {name}")
        store = self._stores.get(name)
        if store is None or store.remote != remote:
            store = self._stores[name] = self.of(remote)
        return store

    def of(self, remote: Remote) -> "RemoteClient":
        """See Remotes."""
        address = NodeAddress(remote.url, authorities=remote.authorities)
        secret = self._unseal(remote.secret_name, remote.sealed_secret)
        connect = partial(self._clients.client, address, remote.access_key, secret, region=remote.region)
        credentials = Credentials(remote.access_key, secret, remote.region)
        return RemoteClient(
            remote, connect, self._clocks, ObjectGetter(self._http, address, credentials, self._clocks.now_s)
        )


class RemoteClient:
    """app.ports.remotes.RemoteStore."""

    def __init__(
        self, remote: Remote, connect: Callable[[], Any], clocks: RemoteClocks, getter: ObjectGetter | None = None
    ) -> None:
        """Set up access to one remote. `connect()`: a boto3 client. `getter`: reads objects without one."""
        self.remote = remote
        self._getter = getter
        self._connect = connect
        self._pause = clocks.pause
        self._minute = clocks.minute
        self._throttle = Throttle(lambda: rate_at(remote.rates, clocks.minute()), clocks.monotonic, self._pace)
        self._large_body_turn = Semaphore()

    def _pace(self, seconds: float) -> None:
        """Waiting for the remote's rate limit is not a hang."""
        report_activity()
        self._pause(seconds)

    def _await_rate(self, length: int) -> None:
        """Large bodies take turns, because they would otherwise all wait for their sum and then be sent at once."""
        if length <= MIB or not rate_at(self.remote.rates, self._minute()):
            self._throttle.spend(length)
            return
        while not self._large_body_turn.acquire(timeout=1):
            report_activity()
        try:
            self._throttle.spend(length)
        finally:
            self._large_body_turn.release()

    @cached_property
    def _client(self) -> Any:
        client = self._connect()
        client.meta.events.register("before-call.s3", _add_headers, unique_id="headers")
        client.meta.events.register("after-call.s3", _keep_document, unique_id="document")
        return client

    def call(self, operation: str, headers: Mapping[str, str] = NO_HEADERS, /, **parameters: Any) -> dict[str, Any]:
        """See RemoteStore."""
        body = parameters.get("Body")
        can_repeat = body is None or isinstance(body, bytes | bytearray)
        if isinstance(body, bytes | bytearray):
            self._await_rate(len(body))
        elif body is not None:
            parameters["Body"] = _PacedBody(body, self._throttle)
        return self._repeat(lambda: self._send(operation, headers, parameters), _ATTEMPTS if can_repeat else 1)

    def open(self, **parameters: str) -> dict[str, Any]:
        """See RemoteStore."""
        getter = self._getter
        if getter is None:
            return self.call("get_object", **parameters)
        response = self._repeat(lambda: getter.get(parameters), _ATTEMPTS)
        return response | {"Body": _ResponseBody(response["Body"], self._throttle, self.remote)}

    def _repeat(self, send: Callable[[], dict[str, Any]], attempts: int) -> dict[str, Any]:
        wait_s = _FIRST_WAIT_S
        for attempts_left in reversed(range(attempts)):
            try:
                return send()
            except Unavailable:
                if not attempts_left:
                    raise
            self._pause(wait_s)
            wait_s *= 2
        raise AssertionError("the last attempt returns or raises")

    def _send(self, operation: str, headers: Mapping[str, str], parameters: Mapping[str, Any]) -> dict[str, Any]:
        _sending.headers = headers
        with _translating_errors(self.remote):
            response: dict[str, Any] = getattr(self._client, operation)(**parameters)
        if hasattr(response.get("Body"), "read"):
            response["Body"] = _ResponseBody(response["Body"], self._throttle, self.remote)
        return response


def _add_headers(params: dict[str, Any], **_: Any) -> None:
    params["headers"].update(_sending.headers)


def _keep_document(http_response: Any, parsed: dict[str, Any], model: Any, **_: Any) -> None:
    if not model.has_streaming_output:
        parsed["Document"] = http_response.content


@contextmanager
def _translating_errors(remote: Remote) -> Iterator[None]:
    from botocore.exceptions import BotoCoreError, ClientError, ParamValidationError
    from urllib3.exceptions import HTTPError

    try:
        yield
    except ClientError as error:
        details, response = error.response.get("Error", {}), error.response.get("ResponseMetadata", {})
        status = int(response.get("HTTPStatusCode", 0))
        code = str(details.get("Code") or status)
        if is_transient(status, code):
            raise Unavailable(f"{remote.url} returned {status} {code}") from error
        region = response.get("HTTPHeaders", {}).get("x-amz-bucket-region") or details.get("Region", "")
        raise RemoteRefusal(inert(code), status, inert(str(details.get("Message", ""))), region) from error
    except ParamValidationError as error:
        raise RemoteRefusal("InvalidArgument", 400, str(error)) from error
    except (BotoCoreError, UnicodeError, OSError) as error:
        raise Unavailable(f"{remote.url} did not return a valid S3 response: {error}") from error
    except HTTPError as error:
        raise Unavailable(f"{remote.url} stopped sending: {error}") from error


class _PacedBody:
    """A body to send, read no faster than the remote's rate. It cannot seek, so boto3 reads it once."""

    def __init__(self, body: Readable, throttle: Throttle) -> None:
        self._body = body
        self._throttle = throttle

    def read(self, size: int = -1, /) -> bytes:
        data = self._body.read(size)
        self._throttle.spend(len(data))
        return data

    def seek(self, *_: int) -> int:
        """The signer of older botocore releases takes a body without this method for bytes. It never calls it."""
        raise UnsupportedOperation("the body can be read only once")


class _ResponseBody:
    """The body of a response. Raises Unavailable when the connection ends before it does."""

    def __init__(self, body: Any, throttle: Throttle, remote: Remote) -> None:
        self._body = body
        self._throttle = throttle
        self._remote = remote

    def read(self, size: int = -1, /) -> bytes:
        with _translating_errors(self._remote):
            data: bytes = self._body.read(None if size < 0 else size)
        report_activity()
        self._throttle.spend(len(data))
        return data

    def close(self) -> None:
        self._body.close()
