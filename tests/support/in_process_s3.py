"""The S3 application over a JobServer, called without a socket."""

import hmac
import json
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import replace
from hashlib import md5
from io import BytesIO
from typing import NamedTuple
from urllib.parse import quote, urlencode

from app.api.s3.app import S3Application, S3UseCases, operation_handlers
from app.api.s3.buckets import RuleConfigDeps
from app.api.s3.minio_dialect import MinioDialect
from app.api.s3.minio_requests import MINIO_RULES
from app.api.s3.request import HandlerTable
from app.api.s3.watching import WatchDeps, WatchHandlers
from app.api.s3.website import CorsHandler
from app.api.wsgi import InputBody
from app.core.auth import sigv4
from app.core.callbacks import do_nothing
from app.core.cluster.state import FORMATS
from app.core.model import iso_basic
from app.core.s3.compatibility import Extensions
from app.core.s3.operations import LISTEN
from app.services.auth.acls import AclResolver, BucketAccess, BucketConfigEditor, BucketPolicies, ObjectAcls
from app.services.auth.authentication import Authenticator, CredentialStore
from app.services.auth.principals import PrincipalTranslator
from app.services.replication.config import ReplicationSettings
from app.services.replication.receiver import Replicas
from app.services.s3.buckets import BucketConfigs, BucketTags, RuleConfigs
from app.services.s3.tags_and_locks import ObjectLocks, ObjectTags
from tests.support.job_server import JobServer

_SECRET = "secret"
_HOST = "s3.example.com"


class Reply(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


def _use_cases(server: JobServer) -> S3UseCases:
    zapfs, store, guard = server.zapfs, server.store, server.zapfs.guard
    ownership, editor = AclResolver(guard.directory), BucketConfigEditor(store, guard)
    return S3UseCases(
        guard=guard,
        buckets=zapfs.buckets,
        objects=zapfs.objects,
        deleting=zapfs.deleting,
        appends=zapfs.appends,
        renaming=zapfs.renaming,
        copying=zapfs.copying,
        multipart=zapfs.multipart,
        listing=zapfs.listing,
        configs=BucketConfigs(store, guard),
        tagging=ObjectTags(store, guard),
        resource_tags=BucketTags(store, guard),
        locks=ObjectLocks(store, guard),
        restoring=server.tiers.restorer,
        crossing=CorsHandler(store.bucket_get),
        directory=guard.directory,
        bucket_access=BucketAccess(editor, ownership),
        bucket_policies=BucketPolicies(editor, guard, PrincipalTranslator(server)),
        object_acls=ObjectAcls(store, guard, ownership),
        acting=RuleConfigDeps(RuleConfigs(store, guard), (), ()),
        replicas=Replicas(store, guard, guard.directory, lambda: replace(server.state(), formats=FORMATS)),
        replication=ReplicationSettings(store, guard, server.state, lambda: server.tiers.remote),
        regions=("eu-west-1",),
    )


class InProcessS3:
    """Sends signed requests to the application.

    `minio`: as with `minio_compatibility`. `presigns`: requests have their signature and x-amz headers in the query.
    """

    def __init__(self, server: JobServer, *, minio: bool = False, presigns: bool = False) -> None:
        self._zapfs = zapfs = server.zapfs
        self._presigns = presigns
        table = HandlerTable(operation_handlers(_use_cases(server)))
        if minio:
            watching = WatchDeps(server.store, zapfs.guard, zapfs.sources, lambda: Extensions.ON, do_nothing, bool)
            handlers = {**table.handlers, LISTEN: WatchHandlers(watching).listen}
            table = HandlerTable(MinioDialect(server.store).around(handlers), None, MINIO_RULES)
        access = Authenticator(CredentialStore(server, lambda *_: _SECRET), zapfs.offload)
        self.application = S3Application(table, access, zapfs.sources, lambda _: None, _raise)

    def send(
        self, access_key: str, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes = b""
    ) -> Reply:
        """An empty access key sends no signature. An endless response is closed unread."""
        self._zapfs.now_ms += 1
        sent = {"host": _HOST, "content-md5": b64encode(md5(body).digest()).decode(), **(headers or {})}
        if access_key:
            target, sent = self._signed(sigv4.Credentials(access_key, _SECRET), method, target, sent)
        is_chunked = "transfer-encoding" in sent
        environ = {
            "REQUEST_METHOD": method,
            "RAW_URI": target,
            "wsgi.url_scheme": "https",
            "zapfs.headers": sent if is_chunked else {**sent, "content-length": str(len(body))},
            "zapfs.body": InputBody(BytesIO(body), None if is_chunked else len(body)),
        }
        heads = []
        pieces = self.application(environ, lambda status, found: heads.append((int(status[:3]), dict(found))))
        try:
            is_endless = heads[0][1].get("Content-Type") == "text/event-stream"
            return Reply(*heads[0], b"" if is_endless else b"".join(map(bytes, pieces)))
        finally:
            getattr(pieces, "close", do_nothing)()

    def _signed(
        self, credentials: sigv4.Credentials, method: str, target: str, headers: dict[str, str]
    ) -> tuple[str, dict[str, str]]:
        now_s = self._zapfs.now_ms / 1000
        if not self._presigns:
            return target, sigv4.sign(credentials, method, target, headers, now_s, sigv4.UNSIGNED_PAYLOAD)
        moved = {
            name: headers.pop(name)
            for name in list(headers)
            if name.startswith("x-amz-") and name != "x-amz-account-id"
        }
        return sigv4.presign(credentials, method, with_query(target, moved), headers, now_s, 60), headers

    def post_form(
        self, access_key: str, target: str, fields: Mapping[str, str], headers: Mapping[str, str] | None = None
    ) -> Reply:
        """Upload a file with a signed HTML form."""
        moment = iso_basic(self._zapfs.now_ms / 1000)
        scope = (moment[:8], "us-east-1", "s3", "aws4_request")
        fields = {
            **fields,
            "x-amz-algorithm": sigv4.ALGORITHM,
            "x-amz-credential": "/".join((access_key, *scope)),
            "x-amz-date": moment,
        }
        conditions = [["starts-with", f"${name}", ""] for name in ("bucket", *fields)]
        policy = b64encode(json.dumps({"expiration": "2099-01-01T00:00:00Z", "conditions": conditions}).encode())
        key = f"AWS4{_SECRET}".encode()
        for step in (*map(str.encode, scope), policy):
            key = hmac.digest(key, step, "sha256")
        fields |= {"policy": policy.decode(), "x-amz-signature": key.hex(), "file": "data"}
        parts = (
            f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{text}\r\n' for name, text in fields.items()
        )
        headers = {"content-type": "multipart/form-data; boundary=b", **(headers or {})}
        return self.send("", "POST", target, headers, f"{''.join(parts)}--b--\r\n".encode())


def with_query(target: str, parameters: Mapping[str, str]) -> str:
    if not parameters:
        return target
    return f"{target}{'&' if '?' in target else '?'}{urlencode(parameters, quote_via=quote)}"


def _raise(_: str, error: BaseException) -> None:
    raise error
