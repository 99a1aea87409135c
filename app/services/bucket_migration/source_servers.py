"""Recognizes the server at a migration source, also behind a proxy.

Version IDs, quotas, policies, ETags and the detection of a restore all depend on whether the source is MinIO. Its
Server header says so, but nginx replaces that header. RecognizedRemotes puts it back, so all of them decide alike.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from gevent.lock import Semaphore

from app.core.cluster.remotes import Remote
from app.core.errors import Unavailable
from app.core.policy.minio import OWNER_ID
from app.ports.remotes import NO_HEADERS, RemoteRefusal, Remotes, RemoteStore

MINIO: Final = "minio"
ZAPFS: Final = "zapfs"


def is_from(response: Mapping[str, Any], *servers: str) -> bool:
    """Whether one of these servers sent a response."""
    return str(_headers(response).get("server", "")).lower().startswith(servers)


def _headers(response: Mapping[str, Any]) -> dict[str, str]:
    headers: dict[str, str] = response.get("ResponseMetadata", {}).get("HTTPHeaders", {})
    return headers


class RecognizedRemotes:
    """app.ports.remotes.Remotes in whose responses MinIO is named. A process decides that once for each remote, and
    again when the remote's settings change."""

    def __init__(self, remotes: Remotes) -> None:
        self._remotes = remotes
        self._stores: dict[str, _RecognizedRemote] = {}

    def get(self, name: str) -> RemoteStore:
        """See Remotes."""
        store, known = self._remotes.get(name), self._stores.get(name)
        if known is None or known.remote != store.remote:
            known = self._stores[name] = _RecognizedRemote(store)
        return known

    def of(self, remote: Remote) -> RemoteStore:
        """See Remotes."""
        return _RecognizedRemote(self._remotes.of(remote))


class _RecognizedRemote:
    """app.ports.remotes.RemoteStore. No response is returned while an outage leaves the server unknown."""

    def __init__(self, store: RemoteStore) -> None:
        self.remote = store.remote
        self._store = store
        self._is_minio: bool | None = None
        self._asking = Semaphore()

    def call(self, operation: str, headers: Mapping[str, str] = NO_HEADERS, /, **parameters: Any) -> dict[str, Any]:
        return self._named(self._store.call(operation, headers, **parameters), parameters.get("Bucket", ""))

    def open(self, **parameters: str) -> dict[str, Any]:
        return self._named(self._store.open(**parameters), parameters["Bucket"])

    def _named(self, response: dict[str, Any], bucket: str) -> dict[str, Any]:
        try:
            if _headers(response) and not is_from(response, MINIO, ZAPFS) and self._has_owner_of_minio(bucket):
                _headers(response)["server"] = MINIO
        except BaseException:
            if "Body" in response:
                response["Body"].close()
            raise
        return response

    def _has_owner_of_minio(self, bucket: str) -> bool:
        """All of MinIO's buckets and objects have one fixed owner. Only an answer is remembered: a key can get the
        permission to list later. Raises Unavailable."""
        with self._asking:
            if self._is_minio is None:
                self._is_minio = self._ask_for_owner(bucket)
            return bool(self._is_minio)

    def _ask_for_owner(self, bucket: str) -> bool | None:
        """Whether it is MinIO's; None if the source does not say. A proxy may forward only the paths of buckets."""
        try:
            return bool(self._store.call("list_buckets").get("Owner", {}).get("ID") == OWNER_ID)
        except (RemoteRefusal, Unavailable) as error:
            is_minio = self._ask_for_owner_of_object(bucket) if bucket else None
            if is_minio is None and isinstance(error, Unavailable):
                raise
            return is_minio

    def _ask_for_owner_of_object(self, bucket: str) -> bool | None:
        with suppress(RemoteRefusal):
            listing = self._store.call("list_objects_v2", Bucket=bucket, MaxKeys=1, FetchOwner=True)["Document"]
            if b"<Contents>" in listing:
                return f"<ID>{OWNER_ID}</ID>".encode() in listing
        return None
