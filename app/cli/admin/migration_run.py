"""`zapfs admin migrate run`: all steps of a bucket migration in one command, which can be repeated."""

import time
from typing import Any, Final
from urllib.parse import quote

from app.cli.admin.migration_commands import MIGRATION_COMMANDS, format_migration, format_report, new_migration
from app.cli.admin.remote_commands import remote_fields
from app.cli.admin.spec import AdminCommand, Arguments, RequestBody, SendRequest
from app.cli.output import format_json, print_error, print_lines

_POLL_SECONDS: Final = 1.0
_PROBLEM_POLLS: Final = 5  # for which a problem must last; servers up to 0.6.0 do not mark outdated ones


class _Run:
    """Each step is a request of its own, and needs that request's permission."""

    def __init__(self, send: SendRequest, given: Arguments) -> None:
        self._gateway = send
        self._manager: SendRequest = given.get("send_to_manager", send)
        self._given = given
        self._path = f"/v1/migrations/{quote(given['name'], '')}"
        self._results: dict[str, Any] = {}
        self._faults: list[str] = []

    def run(self) -> int:
        given = self._given
        request = {**new_migration(given), "remote": self._remote(), "use_empty_buckets": True}
        status = self._named("migrations")
        if status is None or status["state"] in ("starting", "cancelled"):
            status = self._send("POST", "/v1/migrations", {**request, "dry_run": True})
            self._import_users(request["remote"])
            self._set_quotas(status)
            if not given["dry_run"]:
                if status.get("warning"):
                    print_error(f"warning: {status['warning']}")
                status = self._send("POST", "/v1/migrations", request)
        elif status["remote"] != request["remote"] or {*request["buckets"]} - {b["bucket"] for b in status["buckets"]}:
            raise ValueError(f"the migration {given['name']} has another source or other buckets; choose another name")
        elif status["state"] != "finished":
            if request["buckets"] and len(status["buckets"]) > len({*request["buckets"]}):
                print_error(f"warning: the migration {given['name']} has further buckets, and continues with all")
            self._import_users(request["remote"])
            if not given["dry_run"]:
                status = self._send("POST", f"{self._path}/resume", None)
        if not given["dry_run"] and status["state"] != "finished":
            status = self._complete(status)
        self._show("migration", status, format_migration(status))
        if given["json"]:
            print_lines([format_json(self._results)])
        for fault in self._faults:
            print_error(fault)
        return int(bool(self._faults))

    def _send(self, method: str, path: str, body: RequestBody | None) -> Any:
        return (self._gateway if path.startswith("/v1/migrations") else self._manager)(method, path, body)

    def _show(self, name: str, result: object, lines: list[str]) -> None:
        self._results[name] = result
        if lines and not self._given["json"]:
            print_lines(lines)

    def _named(self, kind: str) -> Any:
        found = self._send("GET", f"/v1/{kind}", None)[kind]
        return next((each for each in found if each["name"] == self._given["name"]), None)

    def _remote(self) -> str:
        """A URL becomes a remote with the name of the migration."""
        name, source = str(self._given["name"]), str(self._given["from"])
        if "://" not in source:
            return source
        if (known := self._named("remotes")) is None:
            self._send("POST", "/v1/remotes", {"name": name, **remote_fields({**self._given, "url": source})})
            print_error(f"added the remote {name}")
            time.sleep(0 if self._manager is self._gateway else _POLL_SECONDS)  # until the gateways know it
        elif known["url"] != source.rstrip("/") or self._given["access_key"] not in (None, known["access_key"]):
            raise ValueError(
                f"the remote {name} has another URL or access key; change it with `zapfs admin remote set`"
            )
        return name

    def _import_users(self, remote: str) -> None:
        given = self._given
        if given["no_users"]:
            return
        query = f"?account={quote(given['owner'], '')}" if given["owner"] else ""
        body = {"remote": remote, "root_user": given["root_user"] or "", "dry_run": given["dry_run"]}
        report = self._send("POST", f"/v1/iam/import-remote{query}", body)
        words = {
            "created": "to import" if given["dry_run"] else "imported",
            "refused": "not created",
            "remarks": "note",
        }
        self._show("users", report, [f"{word}: {line}" for name, word in words.items() for line in report[name]])
        if report["refused"] or report["incomplete"]:
            self._faults.append("Some users or policies were not imported. Create them, and repeat with --no-users.")

    def _set_quotas(self, plan: Any) -> None:
        """A quota that is already set locally is kept."""
        quotas = {}
        for bucket in (each for each in plan["buckets"] if each["quota_bytes"]):
            path = f"/v1/limits/bucket/{bucket['bucket']}"
            limits = self._send("GET", path, None)
            quotas[bucket["bucket"]] = limits["bytes"] or bucket["quota_bytes"]
            bucket["remarks"] = [remark for remark in bucket["remarks"] if not remark.startswith("quota:")]
            if not limits["bytes"] and not self._given["dry_run"]:
                kept = {name: limits[name] for name in ("objects", "requests_per_s", "bytes_per_s")}
                self._send("PUT", path, {**kept, "bytes": bucket["quota_bytes"]})
        self._show("quotas", quotas, [f"quota of {name}: {size} bytes" for name, size in quotas.items()])

    def _complete(self, status: Any) -> Any:
        """Copy, verify and, if requested, finish. Returns the last status."""
        print_error("the buckets can be used now; Ctrl-C stops waiting, but not the migration")
        status = self._wait(status)
        if any(bucket["problem"] and not bucket["finished"] for bucket in status["buckets"]):
            self._faults.append("The copy is stalled, and is retried. Fix the cause, and repeat this command.")
            return status
        report = self._verify()
        if self._given["finish"] and any(bucket["different"] for bucket in report["buckets"]):
            print_error("copying the tags and locks that have changed at the source")  # a pass does so after a verify
            status = self._wait(self._send("POST", f"{self._path}/resume", None))
            report = self._verify()
        self._show("verification", report, format_report(report))
        if verdict := MIGRATION_COMMANDS["verify"].failure(report):
            self._faults.append(f"{verdict} Fix the cause or stop writing to the source, and repeat this command.")
        if not self._given["finish"]:
            print_error("the source is still in use; stop all writes to it, and repeat this command with --finish")
        elif not self._faults:
            status = self._wait(self._send("POST", f"{self._path}/finish", {}))
            self._faults += [] if status["state"] == "finished" else ["The migration could not be finished."]
        return status

    def _verify(self) -> Any:
        report = self._send("POST", f"{self._path}/verify", None)
        while not report["ended"]:
            time.sleep(_POLL_SECONDS)
            report = self._send("GET", f"{self._path}/report", None)
        return report

    def _wait(self, before: Any) -> Any:
        """Until the state changes, or each bucket has completed a pass or has failed an attempt since the command."""
        shown, stalled_polls = 0, 0
        while (status := self._send("GET", self._path, None))["state"] == before["state"]:
            waiting = [
                now
                for now, then in zip(status["buckets"], before["buckets"], strict=True)
                if not now["finished"] and (status["state"] == "finishing" or now["passes"] == then["passes"])
            ]
            copied = sum(bucket["copied"] for bucket in status["buckets"])
            is_stalled = waiting and copied == shown and all(map(_has_current_problem, waiting))
            stalled_polls = stalled_polls + 1 if is_stalled else 0
            if stalled_polls == _PROBLEM_POLLS or (not waiting and status["state"] != "finishing"):
                break
            if copied != shown:
                print_error(f"{(shown := copied)} versions copied")
            time.sleep(_POLL_SECONDS)
        return status


def _has_current_problem(bucket: Any) -> bool:
    return bool(bucket["problem"]) and not bucket.get("problem_is_outdated")


RUN_MIGRATION: Final = AdminCommand(
    "migrate users, quotas and buckets from another S3 server, wait, and verify; repeat the command to continue",
    "POST",
    "/v1/migrations",
    ("name",),
    (
        *("from", "access_key", "secret_key_file", "region", "authorities"),
        *("bucket*", "owner", "root_user", "no_users!", "finish!", "dry_run!", "manager_endpoint"),
    ),
    runs=lambda send, given: _Run(send, given).run(),
    helps={
        "manager_endpoint": "the admin API of a manager; needed only for a cluster of release 0.4.0",
        "from": "name of a remote, or a URL, which is added as a remote with the name of the migration",
        "access_key": "access key of the source, if --from is a URL",
        "root_user": "name of MinIO's root user (default: the access key of the source)",
        "no_users": "do not import users; required unless the source is MinIO",
        "finish": "stop using the source after a successful verification; stop all writes to it first",
    },
)
