"""Begins the takeover of a MinIO volume, before the server's processes start. They run it as a bucket migration."""

import operator
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from app.adapters.cluster.local import StateFileWriter
from app.adapters.kms.local import Sealer
from app.adapters.minio_volume.contents import UNKNOWN_CHANGES, VolumeChange, VolumeContents, blocking_changes
from app.adapters.minio_volume.drive import MinioDrive
from app.adapters.minio_volume.source import VolumeSource
from app.adapters.minio_volume.survey import VolumeSurvey
from app.config.settings import Settings
from app.core.cluster.state import SCOPE_BUCKET, Scope
from app.core.errors import CommandRefused, Missing
from app.core.s3.migration import (
    MIGRATION_NOTES,
    TAKEOVER,
    TAKEOVER_CONTENTS_NOTE,
    TAKEOVER_NOTE,
    VOLUME_REMOTE,
    Migration,
    moving_bucket,
)
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node.credentials import command_submitter, root_account
from app.operations.remotes import remote_clients
from app.ports.metadata import MetadataStore
from app.services.bucket_migration.admin import MigrationParts, MigrationRequest, Migrations
from app.services.bucket_migration.settings_check import follow_source
from app.services.iam.iam import DryRunCluster
from app.services.iam.identity_import import IdentityImport, Sealing
from app.services.limits import LimitSettings
from app.services.lookups import read_note
from roles.jobs.bucket_migration import build_adopter
from roles.jobs.notification_targets import event_targets
from roles.jobs.read_through import MigrationSources

LEFT_BEHIND = "incomplete: "
"""Begins the remarks on things that only MinIO's files have."""
SESSIONS = "temporary credentials are not taken over"
"""Release 0.4.0 counted them as left behind."""


class TakeoverDeps(NamedTuple):
    """The stores of a server that is about to start. `root_user`: the root access key, which was MinIO's too."""

    store: MetadataStore
    cluster: StateFileWriter
    sealer: Sealer
    root_user: str


def begun_takeover(store: MetadataStore) -> Migration | None:
    """None until `begin` has completed. Raises StoreError."""
    found = read_note(store, MIGRATION_NOTES + TAKEOVER, Migration.parse, None)
    return found if found is not None and found.remote == VOLUME_REMOTE and found.state != "starting" else None


def begin(settings: Settings, deps: TakeoverDeps, survey: VolumeSurvey, index: Path) -> Migration:
    """Create the identities, quotas and buckets. Can be repeated after a crash. Raises CommandRefused, StoreError."""
    with closing(_source(settings, index)) as source:
        return _begin(settings, deps, survey, source)


def _begin(settings: Settings, deps: TakeoverDeps, survey: VolumeSurvey, source: VolumeSource) -> Migration:
    store, cluster, sealer, root_user = deps
    root = root_account(cluster.state())
    assert root is not None
    remotes = MigrationSources(lambda: remote_clients(cluster, sealer), lambda: source)
    adopter = build_adopter(settings, cluster, lambda _: False, [*event_targets(settings)])
    migrations = Migrations(MigrationParts(store, cluster.state, remotes, adopter, None, CLOCK_AND_IDS, ""))
    request = MigrationRequest(TAKEOVER, VOLUME_REMOTE, root.name, use_empty=True, finish=True)
    plan = migrations.start(request, dry_run=True) if survey.buckets else None
    quotas, incomplete = (plan.quotas, plan.incomplete) if plan else ({}, ())

    draft = DryRunCluster(cluster.state())
    submitter = command_submitter(draft, CLOCK_AND_IDS)
    identities = IdentityImport(submitter, CLOCK_AND_IDS, Sealing(sealer.seal, sealer.unseal))
    report = identities.run(root.name, survey.configuration.identity_export(), dry_run=False, root_user=root_user)
    limits = LimitSettings(submitter)
    for scope, size in ((Scope(SCOPE_BUCKET, name), size) for name, size in quotas.items() if size):
        limits.put(scope, replace(limits.get(scope), bytes=size))
    record_contents(store, survey)
    for outcome in cluster.submit_all(draft.commands):  # in one write, so that no user is left without its keys
        if outcome.error:
            raise CommandRefused(outcome.error, outcome.message)

    left = [*report.refused, *report.incomplete, *survey.configuration.omissions, *survey.omissions.lines()]
    left += [f"some settings of bucket {name} are not taken over" for name in incomplete]
    remarks = [LEFT_BEHIND + line.partition("; if that is MinIO's root user")[0] for line in left]
    remarks += [line for line in report.remarks if line not in report.incomplete]
    remarks += [f"{SESSIONS} ({survey.sessions})"] if survey.sessions else []
    if survey.buckets:
        return migrations.start(request._replace(remarks=remarks), dry_run=False).migration
    done = Migration(TAKEOVER, VOLUME_REMOTE, root.canonical_id, now_ms(), (), "finished", remarks={"": remarks})
    store.note_put(MIGRATION_NOTES + TAKEOVER, done.document())
    return done


def record_contents(store: MetadataStore, survey: VolumeSurvey) -> None:
    """Make the surveyed contents those with which later ones are compared. Raises StoreError."""
    earlier = read_note(store, TAKEOVER_CONTENTS_NOTE, VolumeContents.parse, None)
    imported = earlier.as_served().settings if earlier else None
    store.note_put(TAKEOVER_CONTENTS_NOTE, replace(survey.contents, imported=imported).document())
    store.note_put(TAKEOVER_NOTE, survey.fingerprint)


class MinioChanges(NamedTuple):
    """What MinIO has changed. `since_accepted`: since `record_contents`. `blocking`: the changes with which an
    unfinished copy cannot continue, also of earlier rollbacks."""

    since_accepted: list[VolumeChange]
    blocking: list[VolumeChange]


def changes_in_minio(store: MetadataStore, survey: VolumeSurvey) -> MinioChanges:
    """Compare the survey with the recorded contents. Raises StoreError."""
    earlier = read_note(store, TAKEOVER_CONTENTS_NOTE, VolumeContents.parse, None)
    if earlier is not None:
        since_imported = survey.contents.changes_since(earlier.as_served())
        return MinioChanges(survey.contents.changes_since(earlier), blocking_changes(since_imported))
    is_unchanged = read_note(store, TAKEOVER_NOTE, bytes, survey.fingerprint) == survey.fingerprint
    changes = [] if is_unchanged else [UNKNOWN_CHANGES]
    return MinioChanges(changes, changes)


def follow_versioning(settings: Settings, store: MetadataStore, takeover: Migration, index: Path) -> None:
    """Enable versioning in the unfinished buckets that got it during a rollback. Until then, clients would see MinIO's
    newest version as the null version, and changing it would affect another one. Raises StoreError."""
    with closing(_source(settings, index)) as source:
        for name in takeover.buckets if takeover.needs_source else ():
            with suppress(Missing):  # deleted locally
                bucket = store.bucket_get(name)
                moving = moving_bucket(bucket)
                if moving is not None and moving.remote == VOLUME_REMOTE and not moving.closed:
                    follow_source(store, bucket, moving, source)


def _source(settings: Settings, index: Path) -> VolumeSource:
    return VolumeSource(MinioDrive(settings.minio_takeover_from or settings.data_dir.parent), index, operator.call)


def continue_after_rollback(store: MetadataStore, takeover: Migration, changes: Sequence[str]) -> Migration:
    """Record the accepted `changes` as left behind, and let unfinished buckets begin a new pass. Raises StoreError."""
    lines = [
        *takeover.remarks.get("", ()),
        *(f"{LEFT_BEHIND}in MinIO, after the takeover began: {line}" for line in changes),
    ]
    takeover = replace(takeover, remarks={**takeover.remarks, "": list(dict.fromkeys(lines))})
    if takeover.is_active:
        takeover = replace(takeover, since_ms=now_ms())
    store.note_put(MIGRATION_NOTES + TAKEOVER, takeover.document())
    return takeover


def remark_lines(takeover: Migration) -> list[str]:
    """What was left behind or is different."""
    return [f"{bucket}: {line}" if bucket else line for bucket, lines in takeover.remarks.items() for line in lines]
