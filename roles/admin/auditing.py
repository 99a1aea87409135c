"""Builds the audit log of a process: its file and webhook, and an entry for each request."""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from app.adapters.events.webhook import WebhookClient
from app.api.s3.request import RequestRecord
from app.core.audit_fields import audited_parameters, audited_result
from app.core.cluster.people import Person
from app.core.errors import CommandRefused, Unavailable
from app.core.limits import AUDIT_FLUSH_SECONDS, AUDIT_RECORD_LINES_MAX, AUDIT_RETRY_SECONDS, CHANGES_RECORD_LINES_MAX
from app.core.policy.claims import LDAP_PROVIDER
from app.core.typed_text import parse_secret
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node.data_dir import DataDir
from app.ports.cluster import Cluster
from app.runtime.telemetry.audit import (
    FILE_SINK,
    WEBHOOK_SINK,
    AuditEntry,
    AuditFile,
    AuditQueue,
    audit_lines,
    dropped_line_maker,
    is_change,
)
from app.runtime.telemetry.tolerated import warn_on_error
from app.runtime.telemetry.traces import arn_of
from app.services.auth.origins import origin_of
from app.services.context import ANONYMOUS_CALLER, Caller, RequestTrace
from app.services.deferred.submitters import find_caller
from app.services.events import EventTarget
from roles.node.process import WorkerProcess

if TYPE_CHECKING:
    from app.api.admin.app import AdminCallRecord  # S3 workers do without the admin API
    from app.services.jobs.records import JobDefinition, JobStatus

_LINES: Final = "application/x-ndjson"
_QUERY_UNREAD: Final = "CallIdentityService"
_READS: Final = ("GET", "HEAD")
_PARTS: Final = ("UploadPart", "UploadPartCopy")  # the completion of their upload is recorded
_OF_STORES: Final = {"Missing": 404, "Conflict": 409, "Full": 507, "Unavailable": 503, "Corrupt": 503}
"""HTTP status of a store error. The call is recorded before the error becomes a response."""


class AuditLog:
    """One per process. Recording never waits. Without an audit file the server keeps the newest changes by itself."""

    def __init__(self, running: WorkerProcess, cluster: Cluster) -> None:
        self._state = cluster.state
        settings = running.config.settings
        self._role, self._node, self._worker = running.config.role, settings.node_id, os.getpid()
        self._s3 = settings.audit_s3
        self._queues: list[AuditQueue] = []
        lost = dropped_line_maker(now_ms, self._node, self._worker)
        self._changes: AuditQueue | None = None
        file = AuditFile(settings.audit_file or DataDir(settings.data_dir).changes)
        queue = AuditQueue(FILE_SINK, lambda lines: running.offload.call(file.write, lines), lost)
        running.at_end(file.close)
        if settings.audit_file is not None:
            self._begin(running, queue, "audit-file")
        else:
            self._keep_changes(running, queue)
        if settings.audit_webhook:
            self._begin(
                running, AuditQueue(WEBHOOK_SINK, _WebhookSink(settings.audit_webhook).post, lost), "audit-webhook"
            )

    def _begin(self, running: WorkerProcess, queue: AuditQueue, task: str) -> None:
        self._queues.append(queue)
        running.run_flush(task, AUDIT_FLUSH_SECONDS, _BackoffQueue(queue).flush, queue)
        running.at_end(queue.flush_or_drop)

    def _keep_changes(self, running: WorkerProcess, queue: AuditQueue) -> None:
        """The file is optional, so a full disk is not an error."""

        def flush() -> None:
            with warn_on_error("history of changes not written", Unavailable):
                queue.flush()

        with suppress(OSError):  # `flush` reports that the file cannot be written
            DataDir(running.config.settings.data_dir).history.mkdir(mode=0o700, exist_ok=True)
        self._changes = queue
        running.run_flush("changes", AUDIT_FLUSH_SECONDS, flush, queue)
        running.at_end(flush)

    def record_admin_call(self, call: "AdminCallRecord") -> None:
        """Record a finished admin request, successful or not."""
        context, caller = call.context, call.context.caller
        entry = AuditEntry(
            "admin",
            context.now_ms,
            context.request_id,
            f"admin:{call.action}",
            call.resource,
            arn_of(caller),
            caller.account_id,
            caller.access_key_id,
            call.remote,
            _OF_STORES.get(call.error, call.status),
            call.error,
        )
        self._put(entry, caller, context.stages)

    def record_job_end(self, job: "JobDefinition", status: "JobStatus") -> None:
        """Record what a job did. Its submission shows only what was requested."""
        by, trace = job.submitter, RequestTrace()
        trace.result = {"id": status.job_id, "state": status.state, "counts": dict(status.counts)}
        trace.parameters = {"bucket": status.bucket, "prefixes": job.request.prefixes}
        entry = AuditEntry(
            "admin",
            status.finished_ms,
            status.job_id,
            "admin:DryRunFinishJob" if status.dry_run else "admin:FinishJob",
            f"arn:aws:zapfs:::buckets/{status.bucket}/jobs/{status.operation}",
            by.arn,
            by.account_id,
            by.access_key,
            by.remote,
            200,
            "",
            status.error,
        )
        self._put(entry, find_caller(by, self._state()) or ANONYMOUS_CALLER, trace)

    def record_directory_change(self, user_arn: str, parameters: Mapping[str, object]) -> None:
        """Record what the periodic LDAP check changed. No request caused it, so the directory stands for the person."""
        trace = RequestTrace()
        trace.person, trace.parameters = Person(LDAP_PROVIDER, "", "LDAP directory"), parameters
        change_id = CLOCK_AND_IDS.new_id().hex()
        entry = AuditEntry("admin", now_ms(), change_id, "admin:UpdateExternalUser", user_arn, "", "", "", "", 200, "")
        self._put(entry, ANONYMOUS_CALLER, trace)

    def record_token(
        self,
        action: str,
        parameters: Mapping[str, object],
        remote: str = "",
        refusal: CommandRefused | None = None,
        *,
        is_kept: bool = False,
    ) -> None:
        """Record the use of a join token, or its creation by `zapfs node init`. Neither has a caller. `is_kept`: a
        refusal is recorded even without an audit file."""
        trace = RequestTrace()
        trace.parameters = parameters
        request = now_ms(), CLOCK_AND_IDS.new_id().hex(), f"admin:{action}", "arn:aws:zapfs:::cluster/machines"
        entry = AuditEntry("admin", *request, "", "", "", remote, 200, "")
        if refusal:
            entry = entry._replace(status=refusal.status, code=refusal.code, reason=refusal.message)
        self._put(entry, ANONYMOUS_CALLER, trace, is_kept=is_kept)

    def record_request(self, record: RequestRecord) -> None:
        """Record a finished request of the S3 port: IAM and STS requests and the console's changes always, other S3
        requests with audit_s3."""
        query = ":" in record.operation or record.operation == _QUERY_UNREAD
        of_console = record.of_console and record.method not in _READS and record.operation not in _PARTS
        if not query and not of_console and not (self._s3 and self._queues):
            return
        if record.method not in _READS:
            record.note_change()
        caller, decision = record.caller, record.marks.decision
        entry = AuditEntry(
            "query" if query else "s3",
            now_ms(),
            record.request_id,
            record.operation,
            record.marks.resource if query else _resource(record),
            arn_of(caller),
            caller.account_id,
            record.access_key_id,
            record.remote,
            record.status,
            record.code,
            (record.reason if query else "") if decision is None else decision.reason,
        )
        self._put(entry, caller, record.marks, of_console=of_console)

    def _put(
        self, entry: AuditEntry, caller: Caller, trace: RequestTrace, *, of_console: bool = False, is_kept: bool = False
    ) -> None:
        is_kept = is_kept or is_change(entry, of_console=of_console)
        changes = [self._changes] if self._changes is not None and is_kept else []
        if not self._queues and not changes:
            return
        provider, subject, name = trace.person or origin_of(caller, self._state())
        entry = entry._replace(
            role=self._role,
            node=self._node,
            worker=self._worker,
            person=name,
            person_provider=provider,
            person_subject=subject,
            parameters=audited_parameters(trace.parameters),
            result=audited_result(trace.result),
        )
        is_refused = 400 <= entry.status < 500  # anyone can cause these, so they must not fill the queue
        for queues, lines_max in ((self._queues, AUDIT_RECORD_LINES_MAX), (changes, CHANGES_RECORD_LINES_MAX)):
            for line in audit_lines(entry, 1 if is_refused else lines_max) if queues else ():
                for queue in queues:
                    queue.put(line)


_logs: dict[WorkerProcess, AuditLog] = {}


def audit_log(running: WorkerProcess, cluster: Cluster) -> AuditLog:
    """The audit log of a process, which the first call starts."""
    if running not in _logs:
        _logs[running] = AuditLog(running, cluster)
    return _logs[running]


class _BackoffQueue:
    """After a failure, waits AUDIT_RETRY_SECONDS before the next try: one try and one warning in that time."""

    def __init__(self, queue: AuditQueue) -> None:
        self._queue = queue
        self._until_ms = 0

    def flush(self) -> None:
        """Raises Unavailable."""
        if now_ms() < self._until_ms:
            return
        try:
            self._queue.flush()
        except Unavailable:
            self._until_ms = now_ms() + int(AUDIT_RETRY_SECONDS * 1000)
            raise


class _WebhookSink:
    """Posts lines to the webhook. The token file is read each time, so a new token needs no restart."""

    def __init__(self, text: str) -> None:
        self._url, *files = text.split(" ")
        self._file = Path(files[0]) if files else None
        self._webhooks = WebhookClient()

    def post(self, lines: Sequence[bytes]) -> None:
        """Raises Unavailable."""
        try:
            token = parse_secret(self._file.read_bytes()) if self._file is not None else ""
        except OSError as error:
            raise Unavailable(f"{self._file}: {error.strerror}") from error
        except ValueError as error:
            raise Unavailable(f"{self._file} {error}") from error
        self._webhooks.post(EventTarget(self._url, token), b"".join(lines), _LINES)


def _resource(record: RequestRecord) -> str:
    """The ARN of the bucket or object of a request."""
    if not record.bucket:
        return ""
    key = record.key.decode("utf-8", "replace")
    return f"arn:aws:s3:::{record.bucket}/{key}" if key else f"arn:aws:s3:::{record.bucket}"
