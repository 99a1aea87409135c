"""The second step of a migration: choose buckets and users, review the dry run, and start."""

import re
from collections.abc import Mapping
from hashlib import sha256
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from flask import request

from app.api.console.context import ApiError, ConsoleContext
from app.api.console.operations.forms import checks_of, chosen_action, refusals_shown_on, step, text
from app.api.console.texts import say

_PUBLIC: Final = "policy: it allows public access"
_OF_SERVER: Final = "the source is MinIO"
_QUOTA: Final = "quota: not migrated; run"


class DryRun(NamedTuple):
    """The preview. `remarks`, `quotas`: by bucket. `notes`: on the whole source. `users`: None unless chosen.
    `warning`: that the buckets do not fit."""

    remarks: dict[str, list[str]]
    quotas: dict[str, int]
    public: list[str]
    notes: list[str]
    users: Mapping[str, Any] | None
    warning: str


def show_plan(console: ConsoleContext, dry_run: DryRun | None = None) -> Any:
    """The buckets of the source. If they cannot be listed, their names are typed."""
    remote, unlisted = request.args.get("remote", ""), ""
    try:
        source = console.admin("GET", f"/v1/remotes{step(remote)}/buckets")
    except ApiError as error:
        source, unlisted = {"buckets": [], "minio": False}, error.message
    return console.page(
        "operations/migration_plan.html",
        remote=remote,
        source=source,
        sizes={each["name"]: each for each in source["buckets"]},
        ticked=set(request.form.getlist("bucket")),
        unlisted=unlisted,
        dry_run=dry_run,
        choices=_choices(),
    )


def _choices() -> str:
    """A digest of the form. A migration starts only with the choices of the dry run that the user has seen."""
    chosen = [request.form.getlist(name) for name in ("bucket", "buckets", "users", "root_user", "account", "force")]
    return sha256(repr(chosen).encode()).hexdigest()


@refusals_shown_on(show_plan)
def plan(console: ConsoleContext) -> Any:
    """Make a dry run, or start. Users come first, because bucket policies can name them."""
    buckets = request.form.getlist("bucket") or re.findall(r"[^\s,;]+", text("buckets"))
    if not buckets:
        raise ApiError(400, "InvalidRequest", say("operations.migrations.nothing_chosen"))
    wanted = {
        "name": text("name"),
        "remote": request.args.get("remote", ""),
        # The verification of a migration of all buckets also reports those that are created later.
        "buckets": [] if str(len(buckets)) == text("offered") else buckets,
        "account": text("account"),
        **checks_of("force"),
    }
    dry_run = _dry_run(console, wanted)
    is_reviewed = text("reviewed") == _choices() and set(dry_run.remarks) == set(buckets)
    if chosen_action("dry_run", "start") == "dry_run" or not is_reviewed:
        return show_plan(console, dry_run)
    users = _import_users(console, dry_run=False)
    for bucket, size in dry_run.quotas.items():
        limits = console.admin("GET", f"/v1/limits/bucket/{bucket}")
        kept = {name: limits[name] for name in ("objects", "requests_per_s", "bytes_per_s")}
        console.admin("PUT", f"/v1/limits/bucket/{bucket}", {**kept, "bytes": size})
    name = console.admin("POST", "/v1/migrations", wanted)["name"]
    missing = "?users_missing" if users and (users["refused"] or users["incomplete"]) else ""
    return console.go(f"/console/migrations/status{step(name)}{missing}")


def _dry_run(console: ConsoleContext, wanted: Mapping[str, Any]) -> DryRun:
    preview = console.admin("POST", "/v1/migrations", {**wanted, "dry_run": True})
    buckets, users = preview["buckets"], _import_users(console, dry_run=True)
    found = DryRun({each["bucket"]: [] for each in buckets}, {}, [], [], users, preview.get("warning", ""))
    for bucket in buckets:
        name = bucket["bucket"]
        for remark in bucket["remarks"]:
            if remark.startswith(_PUBLIC):
                found.public.append(name)
            elif remark.startswith(_OF_SERVER):
                found.notes.append(remark)
            elif remark.startswith(_QUOTA) and bucket.get("quota_bytes") and console.may("PutLimits", name=name):
                found.quotas[name] = bucket["quota_bytes"]
            else:
                found.remarks[name].append(remark)
    return found


def _import_users(console: ConsoleContext, *, dry_run: bool) -> Any:
    if "users" not in request.form:
        return None
    query = f"?account={quote(text('account'), safe='')}" if text("account") else ""
    body = {"remote": request.args.get("remote", ""), "root_user": text("root_user"), "dry_run": dry_run}
    return console.admin("POST", f"/v1/iam/import-remote{query}", body)
