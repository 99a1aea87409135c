"""MinIO's admin API in one process, over a control state in memory, with a key derivation that costs nothing."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from app.adapters.kms.local import SessionTokens
from app.api.minio.admin import PREFIX, MinioAdminApi
from app.api.minio.request import AdminDeps
from app.api.minio.sealing import BodySealer, DerivedKey
from app.api.wsgi import BufferedBody, Request
from app.core.auth import sigv4
from app.core.cluster import AccessKey, Account
from app.core.cluster.state import build_state
from app.operations.node import credentials
from app.services.auth.authentication import Authenticator, CredentialStore, SessionTokenReader
from app.services.cluster.availability import Availability, Drive
from app.services.context import ANONYMOUS_CALLER, RequestContext, RequestTrace
from app.services.iam.iam import Accounts, DryRunCluster, Iam
from app.services.iam.identity_import import Sealing
from app.services.iam.sts import SecurityTokenService, SessionIssuer
from app.services.limits import BucketSummaries, LimitSettings
from app.services.s3.buckets import NewBucket
from tests.support.in_process_server import OTHER, OWNER, InProcessServer

ROOT, TENANT = "root-key", "tenant-key"
"""The access keys of the operator's account and of another one."""


def secret_of(access_key: str) -> str:
    return f"secret-of-{access_key}"


def policy_of(*statements: dict[str, Any]) -> dict[str, Any]:
    return {"Version": "2012-10-17", "Statement": list(statements)}


class Reply(NamedTuple):
    status: int
    document: Any


class InProcessAdmin:
    """MinIO's admin API, served in the test process.

    `derivations`: how many keys the server has derived. `outcomes`: as they reach the logs.
    """

    def __init__(self, server: InProcessServer) -> None:
        self.server, sealer = server, server.accounts.sealer
        accounts = [
            Account(who.account_id, who.canonical_id, who.display_name, "", 0, (key,), root=who is OWNER)
            for who, name in ((OWNER, ROOT), (OTHER, TENANT))
            for key in [AccessKey(name, sealer.seal(name, secret_of(name)))]
        ]
        self.cluster = DryRunCluster(build_state(1, accounts, (), {}))
        submitter, tokens = credentials.command_submitter(self.cluster, server.sources), SessionTokens(sealer)
        self.iam, self.accounts, self.limits = (
            Iam(submitter),
            Accounts(submitter, sealer.seal),
            LimitSettings(submitter),
        )
        issuer = SessionIssuer(self.cluster, tokens.seal, server.sources, submitter.identities)
        self.sts = SecurityTokenService(self.cluster, issuer)
        self.callers = CredentialStore(
            self.cluster, sealer.unseal, SessionTokenReader(tokens.open, server.sources.now_ms)
        )
        self.derivations = 0
        self.outcomes: list[Any] = []
        self._client = BodySealer(server.offload, os.urandom, _derive)
        node = Availability(True, True, True, drives=(Drive("disk", True, 100, 40),), version="1.2.3")
        self._api = MinioAdminApi(
            AdminDeps(
                Authenticator(self.callers, server.offload),
                self.callers,
                submitter,
                Sealing(sealer.seal, sealer.unseal),
                BodySealer(server.offload, os.urandom, self._counted_derive),
                BucketSummaries(server.store, self.cluster),
                lambda: node,
                lambda: None,
            )
        )

    def _counted_derive(self, secret: str, salt: bytes, algorithm: int) -> DerivedKey:
        self.derivations += 1
        return _derive(secret, salt, algorithm)

    def call(self, line: str, key: str = ROOT, secret: str = "", token: str = "", **options: Any) -> Reply:
        """Send one request.

        `line`: the method and the path after the prefix. `key`: "" for an unsigned request. `options`: the query,
        and the body as `plain`, `sealed` or `raw`.
        """
        (method, path), secret, body = line.split(), secret or secret_of(key), options.pop("raw", b"")
        if "plain" in options:
            body = json.dumps(options.pop("plain")).encode()
        if "sealed" in options:
            body = self._client.seal(self._client.new_key(secret), json.dumps(options.pop("sealed")).encode())
        target = f"{path if path.startswith('/') else PREFIX + path}?{urlencode(options, doseq=True)}".replace(
            "+", "%20"
        )
        headers = {"host": "store", **({"x-amz-security-token": token} if token else {})}
        if key:
            signer = sigv4.Credentials(key, secret, "", "s3")
            headers = sigv4.sign(signer, method, target, headers, self.server.now_ms / 1000, sha256(body).hexdigest())
        request = Request(method, target, headers, BufferedBody(memoryview(body)), "", False)
        context = RequestContext(ANONYMOUS_CALLER, "request", self.server.now_ms, RequestTrace())
        self.trace = context.stages
        response = self._api.answer(request, context, self.outcomes.append)
        content = b"".join(response.pieces)
        if ("Content-Type", "application/octet-stream") in response.headers:
            content, _ = self._client.open(secret, content)
        return Reply(response.status, json.loads(content) if content else None)

    def ok(self, line: str, key: str = ROOT, **options: Any) -> Any:
        """The document of a call that must succeed."""
        reply = self.call(line, key, **options)
        assert reply.status in (200, 204), (line, reply)
        return reply.document

    def add_user(self, name: str, *statements: dict[str, Any]) -> None:
        """With a policy of the same name, if there are statements."""
        self.ok("PUT add-user", accessKey=name, sealed={"secretKey": secret_of(name), "status": "enabled"})
        if statements:
            self.ok("PUT add-canned-policy", name=name, plain=policy_of(*statements))
            self.ok("POST idp/builtin/policy/attach", sealed={"user": name, "policies": [name]})

    def add_service_account(self, name: str, parent: str, /, **fields: Any) -> None:
        keys = {"accessKey": name, "secretKey": secret_of(name)}
        self.ok("PUT add-service-account", sealed={"targetUser": parent, **keys, **fields})

    def context_of(self, key: str, token: str = "") -> RequestContext | None:
        """The context of a request signed with this key; None if the key is rejected."""
        found = self.callers.lookup(key, token)
        if found is None or found.secret is None:
            return None
        return RequestContext(found.caller, "request", self.server.now_ms, RequestTrace())


def _derive(secret: str, salt: bytes, algorithm: int) -> DerivedKey:
    return DerivedKey(salt, algorithm, AESGCM(sha256(secret.encode() + salt).digest()))


@contextmanager
def in_process_admin(directory: Path) -> Iterator[InProcessAdmin]:
    """With the bucket `photos` of the operator's account."""
    server = InProcessServer(directory)
    try:
        server.buckets.create(server.call(), "photos", NewBucket())
        yield InProcessAdmin(server)
    finally:
        server.close()
