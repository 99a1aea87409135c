"""Concurrent requests from a command, whose sockets block because gevent has not patched them."""

from collections.abc import Callable, Mapping
from contextvars import copy_context
from functools import partial
from typing import Any

from gevent import monkey
from gevent.threadpool import ThreadPool

from app.adapters.remotes import RemoteClient
from app.backup.stores.transfers import REQUESTS_AT_ONCE
from app.ports.remotes import NO_HEADERS, RemoteStore


def cooperative(store: RemoteStore) -> RemoteStore:
    """A store that lets other greenlets run while it waits, in any process."""
    is_blocking = isinstance(store, RemoteClient) and not monkey.is_module_patched("socket")
    return _ThreadedStore(store) if is_blocking else store


class _ThreadedStore:
    """RemoteStore that waits in native threads, so that other greenlets continue. Request bodies must be in memory.
    The process does not wait for these threads when it exits."""

    def __init__(self, store: RemoteStore) -> None:
        self.remote = store.remote
        self._store = store
        self._threads = ThreadPool(REQUESTS_AT_ONCE)

    def call(self, operation: str, headers: Mapping[str, str] = NO_HEADERS, /, **parameters: Any) -> dict[str, Any]:
        """See RemoteStore."""
        return self._request(partial(self._store.call, operation, headers, **parameters))

    def open(self, **parameters: str) -> dict[str, Any]:
        """See RemoteStore."""
        return self._request(partial(self._store.open, **parameters))

    def _request(self, send: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        response: dict[str, Any] = _in_thread(self._threads, send)
        if "Body" in response:
            response["Body"] = _Body(response["Body"], self._threads)
        return response


class _Body:
    def __init__(self, body: Any, threads: ThreadPool) -> None:
        self._body = body
        self._threads = threads
        self.close = body.close

    def read(self, size: int = -1, /) -> bytes:
        data: bytes = _in_thread(self._threads, partial(self._body.read, size))
        return data


def _in_thread(threads: ThreadPool, function: Callable[[], Any]) -> Any:
    def attempt() -> tuple[Any, Exception | None]:
        try:
            return function(), None
        except Exception as error:  # noqa: BLE001 -- raised below; the pool would print it
            return None, error

    result, error = threads.spawn(copy_context().run, attempt).get()
    if error is not None:
        raise error
    return result
