"""`zapfs fsck` reads every object and reports damage; `zapfs migrate` applies schema migrations.

fsck checks a data directory, while its server runs or not; with the settings of a gateway it checks the whole cluster.
Started by root, both run as the user whose server the data directory belongs to.
"""

import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from time import monotonic

from app.adapters.cluster.local import StateFileFollower
from app.adapters.kms.local import Sealer
from app.adapters.storage.remote_device import DeviceDirectory
from app.adapters.storage.repair_queue import RemoteRepairQueue
from app.cli.database_commands import migrate_server, print_checks
from app.cli.output import print_error, print_line
from app.config.settings import Settings
from app.core.cluster import ClusterState
from app.core.errors import StoreError
from app.operations.clock import CLOCK_AND_IDS
from app.operations.database import gateway_database
from app.operations.database.database_check import check_database, check_server
from app.operations.node import credentials, server_places
from app.operations.node.data_dir import MARKER, CannotStart, DataDir, inspect_data_dir, read_owner
from app.operations.node.server_places import Survey
from app.operations.remotes import remote_clients
from app.operations.storage import last_check, server_disks, stores
from app.operations.storage.check_journal import JournalFile
from app.operations.storage.disk_preparation import recover_storage
from app.operations.storage.server_disks import ServerDisks, uses_disks
from app.ports.metadata import MetadataStore
from app.ports.storage import ChunkStore
from app.runtime.process import act_as_owner
from app.runtime.tasks import ThreadPool
from app.services.fsck import CheckReport, ConsistencyCheck
from app.services.tiering.check import TierCheck
from migrations.run import MigrationError
from roles.storage import cluster_stores
from roles.storage.node_credentials import node_identity

_THREADS = 2


def fsck(settings: Settings, *, resume: bool = False) -> int:
    """Returns 0 if the database is intact, every object and fragment can be read, and no checksum is wrong, else 1."""
    try:
        survey = server_places.survey_places(settings)
        settings = server_places.with_database(settings)
        act_as_owner(settings.data_dir / MARKER)
        with inspect_data_dir(settings.data_dir) as alone:
            has_problem = _check_database(settings, survey, is_running=not alone)
            if alone and not settings.cluster_secret:
                recover_storage(settings)  # after a crash the index may be older than the segments
            with closing(JournalFile(settings.data_dir, monotonic, print_error, resume=resume)) as journal:
                report = _run_check(settings, journal, is_running=not alone)
                journal.discard()
    except (CannotStart, StoreError) as error:
        print_error(str(error))
        return 1
    except (OSError, sqlite3.Error) as error:
        print_error(f"{settings.data_dir}: {error}")
        return 1
    _record(settings, report)
    return _print_report(report) or int(has_problem)


def _record(settings: Settings, report: CheckReport) -> None:
    try:
        last_check.record(
            settings.data_dir, report.unreadable - report.suspected, report.suspects, CLOCK_AND_IDS.now_ms()
        )
    except OSError as error:
        print_error(f"warning: the server's status will not show this result: {error}")


def _check_database(settings: Settings, survey: Survey, *, is_running: bool) -> bool:
    """Print the state of the database; returns whether it has a problem. Raises StoreError, OSError, CannotStart."""
    if not settings.cluster_secret and not settings.metadata_url:
        return print_checks(check_server(settings, survey, is_running=is_running), print_error)
    if settings.cluster_secret and not settings.node_id:
        raise CannotStart("node_id is required; run this command with the settings of a gateway")
    database = DataDir(settings.data_dir).database
    if not settings.metadata_url and print_checks(check_database(database, None, is_running=is_running)[:1], bool):
        return True
    refusal = gateway_database.refusal_reason(settings)
    if refusal:
        print_error(refusal)
    return bool(refusal)


def _run_check(settings: Settings, journal: JournalFile, *, is_running: bool) -> CheckReport:
    store = gateway_database.open_for_check(settings, is_in_use=is_running)
    offload = ThreadPool(_THREADS)
    try:
        with _open_chunks(settings, offload) as chunks:
            cluster = StateFileFollower(DataDir(settings.data_dir).cluster)
            tiers = _tier_check(settings, store, cluster)

            def state() -> ClusterState:
                cluster.refresh()  # keys can be created while a running server is checked
                return cluster.state()

            return ConsistencyCheck(store, chunks, CLOCK_AND_IDS, print_error, tiers, state).run(journal)
    finally:
        store.close()
        offload.close()


def _tier_check(settings: Settings, store: MetadataStore, cluster: StateFileFollower) -> TierCheck | None:
    """Of the tiers that the control state has. Raises StoreError, CannotStart."""
    tiers = cluster.state().tiers
    if not tiers:
        return None
    keys = credentials.master_keys(settings, DataDir(settings.data_dir), create=False)
    return TierCheck(store, tiers, remote_clients(cluster, Sealer(keys[0], os.urandom, keys[1:])))


@contextmanager
def _open_chunks(settings: Settings, offload: ThreadPool) -> Iterator[ChunkStore]:
    """The chunks of a cluster, of a server's disks, or of its data directory."""
    if settings.cluster_secret:
        saved = StateFileFollower(DataDir(settings.data_dir).cluster).state()
        with open_cluster_chunks(settings, lambda: saved, offload) as placed:
            yield placed
    elif not uses_disks(settings):
        with closing(stores.open_chunks(settings, offload)) as own:
            yield own
    else:
        state = StateFileFollower(DataDir(settings.data_dir).cluster).state()
        with closing(ServerDisks(settings, lambda: state.placement)) as disks:
            disks.open_all(state.cluster_id)
            with closing(server_disks.open_chunks(settings, disks, lambda: state.placement, offload)) as chunks:
                yield chunks


@contextmanager
def open_cluster_chunks(
    settings: Settings, state: Callable[[], ClusterState], offload: ThreadPool
) -> Iterator[ChunkStore]:
    """The chunk store over the file hosts. At the end, the hosts are informed which chunks need repair."""
    identity = node_identity(
        settings,
        lambda host: print_error(f"warning: {host} does not offer TLS; using plaintext"),
        lambda: state().restored,
    )
    hosts = DeviceDirectory(lambda: state().placement, identity, offload)
    repair_queue = RemoteRepairQueue(lambda: state().placement, hosts)
    budget = settings.worker_budget
    store = cluster_stores.open_chunk_store(hosts, lambda: state().placement, repair_queue, offload, budget)
    with closing(hosts), closing(store) as chunks:
        try:
            yield chunks
        finally:
            repair_queue.send_waiting()


def _print_report(report: CheckReport) -> int:
    for finding in report.findings:
        print_line(f"{finding.kind:12} {finding.what}: {finding.why}")
    if report.findings_dropped:
        print_line(f"and {report.findings_dropped} more")
    print_line(
        f"{report.objects} objects of {report.object_bytes} bytes, "
        f"{report.chunks} chunks of {report.chunk_bytes} bytes; "
        f"unreadable objects: {report.unreadable}, orphaned blobs: {report.orphaned}"
    )
    if report.bad_fragments:
        print_line(
            f"damaged, missing or unreachable fragments of readable chunks: {report.bad_fragments}. Bring "
            "unavailable disks back online. The running server repairs the other fragments unless repair is paused. "
            "Then run fsck again; if damage remains, run `zapfs admin cluster scrub --now`"
        )
    if report.wrong_checksums or report.wrong_etags:
        print_line(
            f"objects or parts with intact data but a wrong checksum: {report.wrong_checksums}, with a wrong ETag: "
            f"{report.wrong_etags}. Rewrite them; see docs/reference/recovery.md#an-etag-or-checksum-is-wrong"
        )
    return 1 if report.unreadable or report.bad_fragments or report.wrong_checksums else 0


# --- zapfs migrate: before the first gateway starts, and before gateways of a newer release do


def migrate(settings: Settings, *, new_database: bool = False) -> int:
    """Returns 0 if the database is up to date now, 1 with a line on stderr if not. `new_database`: create the tables
    although the store has had a database."""
    try:
        in_use = server_places.with_database(settings)
        act_as_owner(in_use.data_dir / MARKER)
        if read_owner(in_use.data_dir) == "" and not settings.metadata_url and not settings.cluster_secret:
            number = migrate_server(settings)
        else:
            if not new_database:
                gateway_database.refuse_empty_database(settings, "--new-database")
            number = stores.migrate_database(settings)
    except (CannotStart, MigrationError, StoreError) as error:
        print_error(str(error))
        return 1
    except (OSError, sqlite3.Error) as error:
        print_error(f"{settings.data_dir}: {error}")
        return 1
    print_line(f"the metadata database is at schema migration {number}")
    return 0
