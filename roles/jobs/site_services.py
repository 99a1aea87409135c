"""Builds the services of a second site: the work of an agent, and the responses of an S3 worker."""

from collections.abc import Callable
from time import monotonic
from typing import Final

from app.adapters.cluster.local import CommandSocketClient
from app.adapters.kms.local import Sealer
from app.adapters.node_http import KeptConnections
from app.config.settings import DEV_ACCESS_KEY, Settings
from app.core.cluster.site import Site
from app.operations.clock import CLOCK_AND_IDS
from app.operations.node.credentials import command_submitter
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.services.snapshots.admin import Snapshots
from app.services.storage.chunk_opener import ChunkOpener
from app.services.storage.reader import ObjectReader
from app.sites.admin import SiteAdmin
from app.sites.copier import KeyCopierDeps
from app.sites.fitness import Fitness, class_features
from app.sites.follower import Follower
from app.sites.following import Following
from app.sites.identities import FollowedIdentities
from app.sites.link_server import LinkServer
from app.sites.local_site import LocalSite
from app.sites.locked_versions import LockedVersions
from app.sites.primary_reads import PrimaryReads
from app.sites.rivals import WATCH_SECONDS, RivalWatch
from app.sites.upkeep import Upkeep
from roles.jobs.transfers import BackgroundDeps, Transfers, live_stores
from roles.node.process import WorkerProcess

_SECONDS: Final = 1.0
_REPAIR_SECONDS: Final = 5.0
_CONNECT_SECONDS: Final = 5.0
_SILENT_SECONDS: Final = 20.0  # above the longest call; a promotion waits this long for a primary that hangs


def start_site_work(
    running: WorkerProcess, deps: BackgroundDeps, transfers: Transfers, snapshots: Snapshots, holder: str
) -> SiteAdmin:
    """Start the tasks of every role. Each does nothing while the site has another."""
    settings = running.config.settings
    local = _local_site(deps.store, deps.cluster, deps.sealer, deps.read_barrier)
    locked = LockedVersions(local, transfers.reader, transfers.writer, transfers.builder)
    copying = KeyCopierDeps(live_stores(running, deps), transfers.writer, transfers.builder, transfers.reader, locked)
    fitness = Fitness(local, _features(settings), deps.key_services, deps.conditions)

    def warn(event: str, reason: str) -> None:
        running.log.write("warning", event, reason=reason)

    def make_follower(site: Site) -> Follower:
        return Follower(local, site, copying, snapshots, () if settings.dev else (DEV_ACCESS_KEY,))

    following = Following(local, holder, make_follower, fitness)
    running.at_end(following.close)
    upkeep = Upkeep(local, warn)
    running.run_every("site claim", _SECONDS, following.claim).run_now()
    running.run_every_until_idle("site copy", _SECONDS, following.copy).backoff_s_max = _CONNECT_SECONDS
    running.run_job("site report", _SECONDS, following.report).backoff_s_max = _CONNECT_SECONDS
    running.run_job("site peer", _SECONDS, upkeep.tell_peer).backoff_s_max = _CONNECT_SECONDS
    running.run_every_until_idle("site upkeep", _SECONDS, upkeep.step).run_now()
    running.run_job("site fitness", _SECONDS, following.check_fitness)
    running.run_every_until_idle("site repair", _REPAIR_SECONDS, following.repair)
    running.run_every("site rivals", WATCH_SECONDS, RivalWatch(local, warn).step)
    return SiteAdmin(local, upkeep, fitness)


def _features(settings: Settings) -> set[str]:
    """See app/sites/fitness.py. The directory may have another address at each site."""
    named = {"ldap_url": "", "oidc_issuer": settings.oidc_issuer, "oidc_policy_claim": settings.oidc_policy_claim}
    return {
        *class_features(settings.storage_classes),
        *(f"{name} {value}".strip() for name, value in named.items() if getattr(settings, name)),
        *(f"notification target {text.split(' ')[0]}" for text in settings.notification_targets),
    }


def build_link_server(
    running: WorkerProcess,
    cluster: CommandSocketClient,
    store: MetadataStore,
    chunks: ChunkStore,
    sealer: Sealer,
    reader: ObjectReader,
) -> LinkServer:
    """For an S3 worker."""
    local = _local_site(store, cluster, sealer, cluster.read_barrier)
    identities = FollowedIdentities(local)
    reads = PrimaryReads(local, identities, reader, ChunkOpener(store, chunks), running.offload)
    return LinkServer(local, reads, identities, _features(running.config.settings))


def _local_site(store: MetadataStore, cluster: Cluster, sealer: Sealer, barrier: Callable[[], object]) -> LocalSite:
    http = KeptConnections(_CONNECT_SECONDS, _SILENT_SECONDS, uses_proxy=True)
    return LocalSite(store, command_submitter(cluster, CLOCK_AND_IDS), sealer, barrier, http, monotonic)
