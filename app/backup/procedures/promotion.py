"""Promotes a restored copy, unless its original may still be running. See docs/reference/recovery.md#promotion."""

from collections.abc import Collection
from itertools import chain
from typing import Final

from app.backup.procedures.destinations import BucketLogin, DestinationAccess
from app.backup.procedures.history import BackupHistory
from app.backup.procedures.restore_record import RESTORE_NOTE, RestoreRecord
from app.backup.procedures.schedule_state import ScheduleState
from app.backup.procedures.source import MetadataSource
from app.backup.rules import promotion
from app.backup.rules.promotion import OriginalStatus, PromotionPreview, shared_remotes_harm
from app.backup.rules.signs_of_life import BACKUP, HEARTBEAT, LOCK, Observations, SignOfLife, decisive_signs
from app.backup.services.queued_deletions import replica_deletions, tier_deletions
from app.backup.stores.heartbeat import read_signs
from app.backup.stores.watchdog import CallWatchdog
from app.core import limits
from app.core.backup_destination import parse_destination
from app.core.cluster import ClusterState
from app.core.errors import CommandRefused, Missing, StoreError
from app.core.garbage_collection import RESTORE_PAUSE, RESTORED_DATABASE
from app.core.harm import summarize
from app.core.model import iso_time
from app.operations.clock import new_id, now_ms
from app.services.background.pauses import end_pause, read_pause
from app.services.isolation import ISOLATION_NOTE, confirm_restore, is_isolated
from app.services.replication.routes import routes

_RECENT_DESTINATIONS: Final = 2  # of the original, which are checked besides the restored and the scheduled one
_ACTIONS: Final = {HEARTBEAT: "left a heartbeat at", LOCK: "locked", BACKUP: "made a newer backup at"}


class Promotion:
    """Methods raise StoreError."""

    def __init__(
        self, source: MetadataSource, history: BackupHistory, access: DestinationAccess, schedule: ScheduleState
    ) -> None:
        self._source = source
        self._store = source.store
        self._history = history
        self._access = access
        self._schedule = schedule

    def preview(self, allow: Collection[str], *, force: bool = False) -> PromotionPreview:
        """Changes nothing at any destination. The copy remembers what it has seen there."""
        state = self._source.cluster.state()
        scheduled = self._source.settings.server_backup_to
        if state.site.is_read_only and not is_isolated(self._store):
            raise CommandRefused("InvalidState", "This is a read-only site. POST /v1/site/promote promotes it.")
        if not (is_isolated(self._store) or state.origin.is_copy):
            return PromotionPreview(
                OriginalStatus(promotion.NONE, "this installation is not an isolated copy"), (), scheduled
            )
        record = RestoreRecord.decode(self._source.note(RESTORE_NOTE)) or self._first_record()
        original = self._observe(record)
        harms = [
            shared_remotes_harm(self._shared_remotes(state), force=force),
            *tier_deletions(self._store, state.tiers, record.tier_deletions),
            *replica_deletions(self._store, record.restored_ms),
        ]
        return PromotionPreview(original, summarize(harms, allow), scheduled)

    def promote(self, allow: Collection[str], *, force: bool) -> None:
        """End the isolation and the pause of a restore, durably. Raises CommandRefused too."""
        preview = self.preview(allow, force=force)
        preview.require_safe(force=force)
        if preview.original.may_be_running:
            self._source.running.log.write("warning", "promotion forced", reason=preview.original.evidence)
        confirm_restore(self._source.cluster, new_id().hex())
        if is_isolated(self._store):
            self._schedule.record_success()  # what failed before concerns the original, or was refused as isolated
            self._history.doubt_all()
        pause = read_pause(self._store)
        if pause is not None and pause.reason in (RESTORE_PAUSE, RESTORED_DATABASE):
            end_pause(self._store)
        self._store.note_put(ISOLATION_NOTE, None)
        self._store.note_put(RESTORE_NOTE, None)

    def _shared_remotes(self, state: ClusterState) -> set[str]:
        """All remotes, except those that are used only for backups."""
        destinations = filter(None, [self._source.settings.server_backup_to, *self._history.last_used()])
        names = set(state.remotes) - {parse_destination(name).remote for name in destinations}
        names.update(tier.remote for tier in state.tiers.values())
        names.update(route.destination.remote for route in routes(self._store) if route.destination.remote)
        return names

    def _first_record(self) -> RestoreRecord:
        """For a copy of files or of the control state, and for one that 0.4.0 restored."""
        known_ms = max(self._history.last_used().values(), default=0)
        backup_name = self._source.note(ISOLATION_NOTE).decode(errors="replace")
        return RestoreRecord("", "" if "/" in backup_name else backup_name, known_ms, Observations({}, {}))

    def _observe(self, record: RestoreRecord) -> OriginalStatus:
        """The main destination must be readable. The others may be retired or unreachable, but their signs count."""
        used = list(self._history.last_used())[:_RECENT_DESTINATIONS]
        scheduled = self._source.settings.server_backup_to
        main = record.destination or (scheduled if self._history.was_used(scheduled) else next(iter(used), ""))
        found: dict[str, list[SignOfLife]] = {}
        failures: dict[str, str] = {}
        for name in dict.fromkeys(filter(None, [main, scheduled, *used])):
            try:
                found[name] = self._read_signs(name, record, is_main=name == main)
            except StoreError as error:
                is_original = name == main or name in used
                role = "its backup destination" if is_original else "this copy's destination"
                failures[name] = f"{role} {name} cannot be read ({error})"
        at_ms = now_ms()
        signs = list(chain.from_iterable(found.values()))
        observations = record.observations.updated(found, signs, at_ms)
        if main not in failures:
            self._store.note_put(RESTORE_NOTE, record._replace(observations=observations).encode())
        status = _judge(decisive_signs(signs), observations, at_ms)
        if main in failures and not status.may_be_running:
            return OriginalStatus(promotion.UNREADABLE, "; ".join(failures.values()))
        return status._replace(evidence="; ".join([status.evidence, *failures.values()]))

    def _read_signs(self, name: str, record: RestoreRecord, *, is_main: bool) -> list[SignOfLife]:
        url = parse_destination(name).url
        if url and record.sealed_login and url == parse_destination(record.destination).url:
            try:
                return self._read_with(name, record, record.login(self._source.sealer), is_main=is_main)
            except StoreError:
                if not self._source.settings.backup_access_key:  # otherwise it may have replaced the recorded key
                    raise
        return self._read_with(name, record, None, is_main=is_main)

    def _read_with(
        self, name: str, record: RestoreRecord, login: BucketLogin | None, *, is_main: bool
    ) -> list[SignOfLife]:
        watchdog = CallWatchdog(name, limits.BACKUP_CANCEL_SECONDS)
        run = self._source.running.offload.call
        with self._access.open(parse_destination(name), watchdog, run, create=False, login=login) as repository:
            if repository is None or repository.owner() != self._history.owner(self._source.database_id):
                raise Missing("it has no backups of the original; check that it is mounted")
            # Each destination numbers its backups.
            return read_signs(repository, name, record.backup_name if is_main else "", record.backup_ms)


def _judge(signs: list[SignOfLife], observations: Observations, at_ms: int) -> OriginalStatus:
    remaining_ms = {sign: observations.remaining_ms(sign, at_ms) for sign in signs}
    if alive := [sign for sign in signs if remaining_ms[sign]]:
        longest = max(alive, key=remaining_ms.__getitem__)
        state = promotion.RUNNING if any(map(observations.is_new, alive)) else promotion.RECENT
        when = f" at {iso_time(longest.written_ms)}" if longest.written_ms else ""
        evidence = f"it {_ACTIONS[longest.kind]} {longest.destination}{when}"
        return OriginalStatus(state, evidence, -(-remaining_ms[longest] // 1000))
    if signs and all(sign.kind == HEARTBEAT for sign in signs):
        return OriginalStatus(promotion.SILENT, f"its heartbeat at {signs[0].destination} has ended")
    return OriginalStatus(promotion.UNKNOWN, "no heartbeat was found, so only you can tell whether it is stopped")
