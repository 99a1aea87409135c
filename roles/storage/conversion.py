"""Starts the conversion of objects between profiles, on a gateway or a server with several disks."""

from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Final

import gevent

from app.config.settings import Settings
from app.core import limits
from app.core.cluster import ClusterState
from app.core.cluster.state import LAYOUT_CHANGES
from app.core.placement.cluster_map import REBALANCE
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.runtime.tasks import Throttle
from app.services.background.conversion import ConversionDeps, ProfileConverter, ProfileRetirer
from app.services.background.first_profiles import FirstProfileRetirer
from app.services.background.rewriting import CompleteChunkRewriter
from app.services.census.relinking import ChunkRelinker
from app.services.context import CommandSubmitter
from app.services.healing.redundancy import ClusterView
from app.services.leases import Lease
from app.services.lookups import pace_scan
from app.services.placement.former_disk import placed_store
from app.services.placement.store import stats_of_devices
from app.services.storage.storage_classes import ProfileSelector
from roles.node.components import Component
from roles.node.process import WorkerProcess

REWRITE_BYTES_PER_S: Final = 64 * limits.MIB  # chunks are written as by a client, outside the budget of the disks
_LEASE_MS: Final = 60_000


def rewrite_throttle(settings: Settings, state: Callable[[], ClusterState]) -> Throttle:
    """Limits one job that rewrites chunks to the rate of rebalancing."""

    def rate() -> int:
        chosen = state().placement.heal_settings(REBALANCE).bytes_per_s
        return chosen or settings.heal_bytes_per_s or REWRITE_BYTES_PER_S

    return Throttle(rate, monotonic, gevent.sleep)


def start(
    running: WorkerProcess,
    commands: CommandSubmitter,
    store: MetadataStore,
    chunks: ChunkStore,
    view: Callable[[], ClusterView],
) -> None:
    """Neither task uses the database while it has nothing to do."""
    settings, state = running.config.settings, commands.cluster.state
    deps = ConversionDeps(store, commands, view, monotonic, partial(stats_of_devices, placed_store(chunks).deps))
    profiles = ProfileSelector(lambda: state().placement)
    rewriter = CompleteChunkRewriter(
        store, chunks, profiles, running.offload, CLOCK_AND_IDS, settings.gc_grace_s * 1000
    )
    lease = Lease(store, "conversion", settings.node_id or "manager", now_ms, _LEASE_MS)
    retirer = ProfileRetirer(deps)
    first_retirer = FirstProfileRetirer(deps, lease)

    def retire() -> bool:
        is_scanning = state().all_nodes_read(LAYOUT_CHANGES) and (first_retirer.step() or retirer.step())
        if is_scanning:
            pace_scan(limits.SWEEP_ROWS)
        return is_scanning

    converter = ProfileConverter(deps, rewriter, lease, rewrite_throttle(settings, state))
    running.run_every_until_idle("conversion", limits.HEARTBEAT_SECONDS, converter.step)
    running.run_every_until_idle("former profiles", limits.HEARTBEAT_SECONDS_MAX, retire)


def start_relinking(running: WorkerProcess, store: MetadataStore, chunks: ChunkStore) -> Component:
    """For gateways. On a server, `zapfs checkpoint restore` finds the converted chunks."""
    lease = Lease(store, "relinking", running.config.settings.node_id, now_ms, _LEASE_MS)
    relinker = ChunkRelinker(store, chunks, lease, monotonic)
    running.run_every_until_idle("relinking", limits.CENSUS_SECONDS, relinker.step)
    return Component("relinking", conditions=relinker.conditions)
