"""Builds MinIO's APIs for an S3 worker, and the route of the node's agent that gives workers the node's health.

Only the agent runs the readiness checks and knows the state of the devices. Imported only with minio_compatibility.
"""

import http.client
import json
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from gevent.lock import Semaphore

from app.adapters.cluster.local import CommandSocketClient
from app.adapters.kms.local import PurposeSealer, Sealer
from app.api.minio.app import AdminHandler, MinioApplication
from app.core import limits
from app.core.errors import Corrupt, Unavailable
from app.core.health.verdict import Verdict
from app.core.placement.cluster_map import NodeHealth, Placement
from app.core.typed_json import from_json_reader, to_json
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node import credentials
from app.ports.metadata import MetadataStore
from app.runtime.local_http import connect_locally
from app.services.auth.authentication import Authenticator, CredentialStore
from app.services.cluster.availability import (
    Availability,
    device_details,
)
from roles.node import tls
from roles.node.inherited_config import GATEWAY, InheritedConfig
from roles.node.process import WorkerProcess

if TYPE_CHECKING:
    from flask import Flask
    from werkzeug.wrappers import Response

_CONSOLE_PAGES: Final = (
    *("/minio", "/minio/", "/minio/index.html", "/minio/login"),
    *("/index.html", "/login", "/browser", "/browser/", "/browser/<path:rest>"),
)
_PATH: Final = "/availability"
_TOKEN_HEADER: Final = "x-zapfs-worker"  # noqa: S105 -- the header's name
_TOKEN_PURPOSE: Final = "availability"  # noqa: S105 -- not a secret
_TOKEN_MS: Final = 60_000
_RESPONSE_SECONDS_MAX: Final = 2 * limits.PROBE_SECONDS_MAX  # the agent probes the S3 port meanwhile
_CACHE_SECONDS: Final = 0.2  # of a worker; health checks need no authentication


# --- the agent


def cluster_devices(placement: Placement, health: Mapping[str, NodeHealth], node_id: str) -> Availability:
    """The devices and nodes of a cluster, as the gateway `node_id` sees them."""
    gateways = (node.report for node in health.values() if node.up and node.node_id != node_id)
    return replace(
        device_details(placement, health),
        replaceable=any(report and report.role == GATEWAY and not report.unready for report in gateways),
        nodes={**dict.fromkeys(placement.nodes, False), **{name: node.up for name, node in health.items()}},
    )


def with_verdict(details: Availability, verdict: Verdict) -> Availability:
    """Add the fields that decide the status of MinIO's probes."""
    return replace(
        details, ready=verdict.ready, writable=verdict.writable, readable=verdict.readable, state=verdict.state
    )


def serve_availability(
    flask: "Flask", sealer: Sealer, verdict: Callable[[], Verdict], devices: Callable[[], Availability]
) -> None:
    """Add the route for workers. Like /ready it is public; the details need a token sealed with the master key."""
    from flask import request

    started, box = monotonic(), sealer.box(_TOKEN_PURPOSE)

    def availability() -> dict[str, Any]:
        found = with_verdict(devices(), verdict())
        if _is_valid(box, request.headers.get(_TOKEN_HEADER, "")):
            found = replace(found, uptime_s=int(monotonic() - started), version=_version())
        else:
            found = Availability(found.ready, found.writable, found.readable, found.replaceable, found.state)
        return dict(to_json(found))

    flask.add_url_rule(_PATH, view_func=availability)
    _serve_probes(flask)
    _redirect_console_pages(flask)


@cache
def _version() -> str:
    from importlib.metadata import version

    return version("zapfs")


def _is_valid(box: PurposeSealer, token: str) -> bool:
    with suppress(Corrupt, ValueError):  # the token is forged or damaged
        return abs(now_ms() - int(box.open(bytes.fromhex(token)))) <= _TOKEN_MS
    return False


# --- the workers


class AgentClient:
    """Asks the agent of this node. Both methods raise Unavailable."""

    def __init__(self, config: InheritedConfig, sealer: Sealer) -> None:
        settings = config.settings
        bind, listener = (
            (settings.ops_bind, tls.OPERATIONS) if config.role == GATEWAY else (settings.admin_bind, tls.ADMIN)
        )
        self._address = bind.local_host, config.admin_port
        self._encrypted = tls.is_encrypted(settings, listener)
        self._sealer = sealer
        self._turn = Semaphore()
        self._known: Availability | None = None
        self._until = 0.0

    def health(self) -> Availability:
        """Without details. Concurrent callers share one request."""
        with self._turn:
            if monotonic() >= self._until:
                self._known = None
                with suppress(Unavailable):  # raised again below, and cached
                    self._known = self._ask({})
                self._until = monotonic() + _CACHE_SECONDS
            if self._known is None:
                raise Unavailable("this node's agent does not respond")
            return self._known

    def details(self) -> Availability:
        found = self._ask({_TOKEN_HEADER: self._sealer.box(_TOKEN_PURPOSE).seal(str(now_ms()).encode()).hex()})
        if not found.version:
            raise Unavailable("this node's agent does not have the current master key yet")
        return found

    def _ask(self, headers: Mapping[str, str]) -> Availability:
        connection = connect_locally(self._address, _RESPONSE_SECONDS_MAX, encrypted=self._encrypted)
        try:
            connection.request("GET", _PATH, headers=headers)
            found: Availability = from_json_reader(Availability)(json.load(connection.getresponse()))
        except (OSError, http.client.HTTPException, ValueError, KeyError, TypeError) as error:
            raise Unavailable(f"this node's agent does not respond: {type(error).__name__}") from error
        finally:
            connection.close()
        return found


def build_application(
    running: WorkerProcess, cluster: CommandSocketClient, store: MetadataStore, sealer: Sealer, callers: CredentialStore
) -> MinioApplication:
    """What an S3 worker serves under /minio/."""
    agent = AgentClient(running.config, sealer)

    def load_admin() -> AdminHandler:
        from app.api.minio.admin import MinioAdminApi
        from app.api.minio.request import AdminDeps
        from app.api.minio.sealing import BodySealer
        from app.services.iam.identity_import import Sealing
        from app.services.limits import BucketSummaries

        deps = AdminDeps(
            Authenticator(callers, running.offload),
            callers,
            credentials.command_submitter(cluster, CLOCK_AND_IDS),
            Sealing(sealer.seal, sealer.unseal),
            BodySealer(running.offload, os.urandom),
            BucketSummaries(store, cluster),
            agent.details,
            cluster.catch_up,
        )
        return MinioAdminApi(deps)

    return MinioApplication(agent.health, load_admin)


def _serve_probes(flask: "Flask") -> None:
    """Add MinIO's names of /health and /ready. Some health checks ask its console, which returns 200 for any path."""
    endpoints = {rule.rule: rule.endpoint for rule in flask.url_map.iter_rules()}
    flask.add_url_rule("/minio/health/live", endpoints["/health"])
    flask.add_url_rule("/minio/health/ready", endpoints["/ready"])


def _redirect_console_pages(flask: "Flask") -> None:
    """Health checks and bookmarks name pages of MinIO's console. The redirect is temporary, because a browser would
    still follow a permanent one after a return to MinIO."""
    from flask import redirect

    def to_console(**_: str) -> "Response":
        return redirect("/console/")

    for path in _CONSOLE_PAGES:
        flask.add_url_rule(path, "page of MinIO's console", to_console)
