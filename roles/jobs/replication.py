"""Builds replication in the process that does background work."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from app.adapters.kms.local import Sealer, SessionTokens
from app.adapters.node_http import KeptConnections
from app.adapters.remotes import RemoteClient
from app.adapters.s3_client import S3Clients
from app.api.admin.replication import replication_endpoints
from app.core import limits
from app.core.cluster.remotes import Remote
from app.core.cluster.sessions import CONSOLE, REPLICATOR, ROOT, Party
from app.core.errors import Unavailable
from app.core.policy.claims import PERSON_KEY
from app.core.s3.replication import QUEUE_PREFIX
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node import credentials
from app.operations.remotes import CLOCKS, remote_clients
from app.ports.cluster import Cluster
from app.ports.remotes import Remotes, RemoteStore
from app.services.auth.authentication import AccountDirectory
from app.services.auth.origins import origin_of
from app.services.background.pending_work import PendingWork
from app.services.context import Caller
from app.services.deferred.stopped import StopReasons
from app.services.iam.sts import SessionGrant, SessionIssuer
from app.services.replication.access import ReplicationAccess
from app.services.replication.admin import ReplicationStatus
from app.services.replication.config import RESYNCS
from app.services.replication.sender import ReplicaSender
from app.services.replication.worker import ReplicationDeps, Replicator
from roles.admin.nodes import nodes_of_server
from roles.jobs.transfers import BackgroundDeps, Transfers
from roles.node.components import Component, unless_read_only
from roles.node.process import WorkerProcess

_OWN: Final = "this server"
_CLIENTS_MAX: Final = 64  # principals whose clients are kept


class OwnStore:
    """The S3 port of this node as a remote: buckets here are replicated to each other as to any ZapFS."""

    def __init__(self, running: WorkerProcess, cluster: Cluster, sealer: Sealer) -> None:
        settings = running.config.settings
        self._cluster = cluster
        self._nodes = nodes_of_server(running.config)
        self._clients = S3Clients(KeptConnections(), settings.region, signs_bodies=False)
        self._issuer = SessionIssuer(cluster, SessionTokens(sealer).seal, CLOCK_AND_IDS, credentials.generator())
        self._region = settings.region
        self._kept: dict[tuple[str, ...], tuple[RemoteClient, int]] = {}  # by ARN and person, with the renewal time

    def get(self, principal: Caller | None = None) -> RemoteStore:
        """A client with credentials for half an hour at least. Its requests are logged under `principal`, for which
        they must have been authorized; without one, they are those of the operator's root user. Raises Unavailable."""
        who = () if principal is None else (principal.identity.arn, *origin_of(principal, self._cluster.state()))
        kept = self._kept.pop(who, None)
        if kept is None or now_ms() > kept[1]:
            kept = self._connect(principal), now_ms() + limits.SESSION_ROOT_SECONDS_MAX * 500
        self._kept[who] = kept
        if len(self._kept) > _CLIENTS_MAX:
            del self._kept[next(iter(self._kept))]
        return kept[0]

    def _connect(self, principal: Caller | None) -> RemoteClient:
        state = self._cluster.state()
        if principal is not None and principal.account_id:
            account = state.accounts.get(state.by_account_id.get(principal.account_id, ""))
        else:
            account = next((each for each in state.accounts.values() if each.root), None)
        if account is None:
            raise Unavailable("the control state does not have the account yet")
        kind, name = (CONSOLE, "") if principal is None else (REPLICATOR, principal.identity.arn)
        acts = Party(ROOT, account.account_id, account.created_ms)
        keys: dict[str, tuple[str, ...]] = {} if principal is None else {PERSON_KEY: origin_of(principal, state)}
        grant = SessionGrant(kind, acts, (), name, limits.SESSION_ROOT_SECONDS_MAX, keys)
        session = self._issuer.issue(account, grant, "", ())
        address, access_key = self._nodes.s3(), session.session.access_key
        connect = partial(self._clients.client, address, access_key, session.session.secret, session.token)
        return RemoteClient(Remote(_OWN, address.url, self._region, access_key, b"", 0), connect, CLOCKS)


def remotes_and_own_store(
    running: WorkerProcess, cluster: Cluster, sealer: Sealer
) -> tuple[Remotes, Callable[..., RemoteStore]]:
    """Build `remotes` and `own_store` of BackgroundDeps."""
    return remote_clients(cluster, sealer), OwnStore(running, cluster, sealer).get


def start(
    running: WorkerProcess, deps: BackgroundDeps, transfers: Transfers, holder: str, pending: PendingWork
) -> tuple[Component, StopReasons]:
    """Replicate what buckets queue."""
    access = ReplicationAccess(deps.store, AccountDirectory(deps.cluster), now_ms, deps.own_store)
    replicator = Replicator(
        ReplicationDeps(
            deps.store,
            ReplicaSender(transfers.outgoing),
            lambda name: transfers.remotes.get(name) if name else deps.own_store(),
            CLOCK_AND_IDS,
            holder,
            running.failure_reporter("replication", "version not replicated"),
            access,
        )
    )
    running.at_end(replicator.close)
    signal = pending.signal([QUEUE_PREFIX], [RESYNCS])
    running.run_on_signal("replication", limits.REPLICATION_TURN_SECONDS, replicator.turn, signal)
    bind = unless_read_only(deps.cluster, replicator.bind_earlier_rules)
    running.run_every("replication owners", limits.COUNT_SECONDS, bind).run_now()

    status = ReplicationStatus(deps.store, CLOCK_AND_IDS, deps.own_store, access)
    running.run_every("replication backlog", limits.COUNT_SECONDS, status.measure).run_now()

    def gauges() -> Mapping[str, tuple[str, float]]:
        counts, backlog = replicator.counts, status.backlog
        return {
            "zapfs_replication_waiting": ("Versions waiting to be replicated.", backlog.versions),
            "zapfs_replication_lag_seconds": (
                "Age in seconds of the oldest version waiting to be replicated.",
                backlog.lag_s,
            ),
            "zapfs_replication_completed_total": ("Versions replicated.", counts.completed),
            "zapfs_replication_failed_total": ("Versions that a destination rejected.", counts.failed),
        }

    return Component(
        "replication", replication_endpoints(status), gauges, lambda: status.conditions
    ), status.stop_reasons
