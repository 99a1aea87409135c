"""The table of the console's pages, and its menu."""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from app.api.console import conditions, jobs, live, machine_steps, machines, manual, overview
from app.api.console.backups import contents as backup_contents
from app.api.console.backups import index as backups
from app.api.console.buckets import bucket_documents, bucket_settings, lifecycle, policies, policy_editor
from app.api.console.buckets import index as buckets
from app.api.console.context import ConsoleContext
from app.api.console.objects import changes, contents, details, searches, uploads
from app.api.console.objects import index as objects
from app.api.console.operations import keys, migration_plan, migrations, remotes, replication, second_site, tiers
from app.api.console.people import access, accounts, bucket_access, holders, managed_policies, own_keys, providers
from app.api.console.people import index as people
from app.api.console.snapshots import contents as snapshot_contents
from app.api.console.snapshots import index as snapshots
from app.api.console.snapshots import restores


class Page(NamedTuple):
    """A route of the console.

    `rule`: below /console, in Flask's notation. `show(console, **parameters of the rule)` returns a response. A POST
    has been checked to come from a page of this console.
    """

    method: str
    rule: str
    show: Callable[..., Any]


class MenuSection(NamedTuple):
    """An entry of the menu. `name`: its text is menu.<name>. `path`: below /console. `visible(console)`: for whom.
    `more`: further paths that belong to it. `group`: its heading is menu.group.<group>; "" for none. The icon has the
    entry's name."""

    name: str
    path: str
    visible: Callable[[ConsoleContext], bool] = lambda _: True
    more: tuple[str, ...] = ()
    group: str = ""

    def holds(self, path: str) -> bool:
        """Whether a page is in this section. `path`: of the address, with /console."""
        if re.fullmatch("/console/buckets/[^/]+/job", path):
            path = "/console/jobs"
        return path.startswith(tuple(f"/console{each}" for each in (self.path, *self.more)))


def show_start(console: ConsoleContext) -> Any:
    """The overview for operators, and their buckets for other users."""
    return console.go("/console/overview" if overview.is_visible(console) else buckets.start_address(console))


def _may(action: str) -> Callable[[ConsoleContext], bool]:
    return lambda console: console.may(action)


PAGES: Final[Sequence[Page]] = (
    Page("GET", "/", show_start),
    Page("GET", "/overview", overview.show_overview),
    Page("GET", "/buckets", buckets.show_buckets),
    Page("POST", "/buckets", buckets.create_bucket),
    Page("GET", "/buckets/<bucket>", objects.show_objects),
    Page("GET", "/buckets/<bucket>/content", contents.send_content),
    Page("POST", "/buckets/<bucket>/zip", contents.send_archive),
    Page("POST", "/buckets/<bucket>/upload", uploads.put_object),
    Page("POST", "/buckets/<bucket>/upload/taken", uploads.find_taken),
    Page("POST", "/buckets/<bucket>/upload/begin", uploads.begin),
    Page("GET", "/buckets/<bucket>/upload/parts", uploads.list_parts),
    Page("POST", "/buckets/<bucket>/upload/part", uploads.put_part),
    Page("POST", "/buckets/<bucket>/upload/complete", uploads.complete),
    Page("POST", "/buckets/<bucket>/upload/abort", uploads.abort),
    Page("POST", "/buckets/<bucket>/delete", changes.ask_before_deleting),
    Page("POST", "/buckets/<bucket>/delete/start", changes.delete),
    Page("POST", "/buckets/<bucket>/undelete", changes.undelete),
    Page("POST", "/buckets/<bucket>/copy", changes.ask_where_to_copy),
    Page("POST", "/buckets/<bucket>/copy/start", changes.copy),
    Page("POST", "/buckets/<bucket>/tag", changes.ask_for_tags),
    Page("POST", "/buckets/<bucket>/tag/start", changes.tag),
    Page("GET", "/buckets/<bucket>/empty", changes.ask_before_emptying),
    Page("POST", "/buckets/<bucket>/empty", changes.empty),
    Page("POST", "/buckets/<bucket>/folder", objects.create_folder),
    Page("GET", "/buckets/<bucket>/search", searches.show_search),
    Page("POST", "/buckets/<bucket>/search/step", searches.search_step),
    Page("POST", "/buckets/<bucket>/search/count", searches.count_step),
    Page("GET", "/buckets/<bucket>/sizes", searches.show_sizes),
    Page("POST", "/buckets/<bucket>/sizes/step", searches.sizes_step),
    Page("GET", "/buckets/<bucket>/count", changes.count_folder),
    Page("GET", "/buckets/<bucket>/job", jobs.show_job),
    Page("POST", "/buckets/<bucket>/job/stop", jobs.stop_job),
    Page("GET", "/buckets/<bucket>/object", details.show_object),
    Page("GET", "/buckets/<bucket>/object/compare", details.compare),
    Page("POST", "/buckets/<bucket>/object/share", details.share),
    Page("POST", "/buckets/<bucket>/object/metadata", details.change_metadata),
    Page("POST", "/buckets/<bucket>/object/tags", details.change_tags),
    Page("POST", "/buckets/<bucket>/object/lock", details.change_lock),
    Page("POST", "/buckets/<bucket>/object/restore", details.restore_version),
    Page("POST", "/buckets/<bucket>/object/erase", details.erase_version),
    Page("GET", "/buckets/<bucket>/snapshots", snapshots.show_snapshots),
    Page("POST", "/buckets/<bucket>/snapshots", snapshots.change_snapshots),
    Page("GET", "/buckets/<bucket>/snapshots/<name>", snapshot_contents.show_objects),
    Page("GET", "/buckets/<bucket>/snapshots/<name>/changes", snapshot_contents.show_changes),
    Page("GET", "/buckets/<bucket>/snapshots/<name>/manage", snapshots.show_snapshot),
    Page("POST", "/buckets/<bucket>/snapshots/<name>/manage", snapshots.change_snapshot),
    Page("POST", "/buckets/<bucket>/restore", restores.preview),
    Page("POST", "/buckets/<bucket>/restore/start", restores.restore),
    Page("GET", "/jobs", jobs.show_jobs),
    Page("POST", "/jobs", jobs.cancel_job),
    Page("GET", "/access", access.show_access),
    Page("GET", "/live", live.show_overview),
    Page("GET", "/live/requests", live.show_requests),
    Page("GET", "/live/audit", live.show_audit),
    Page("GET", "/live/work", live.show_work),
    Page("GET", "/live/storage", live.show_storage),
    Page("GET", "/people", people.show_start),
    Page("GET", "/people/keys", own_keys.show_keys),
    Page("POST", "/people/keys", own_keys.change_keys),
    Page("GET", "/people/providers", providers.show_providers),
    Page("POST", "/people/providers", providers.change_providers),
    Page("GET", "/people/program", bucket_access.show_program),
    Page("POST", "/people/program", bucket_access.create_program),
    Page("GET", "/people/accounts", accounts.show_accounts),
    Page("POST", "/people/accounts", accounts.create_account),
    Page("GET", "/people/accounts/<name>", accounts.show_account),
    Page("POST", "/people/accounts/<name>", accounts.change_account),
    Page("GET", "/people/policies", managed_policies.show_policies),
    Page("GET", "/people/policies/<name>", managed_policies.show_policy),
    Page("POST", "/people/policies/<name>", managed_policies.change_policy),
    Page("GET", "/people/built-in-policies/<name>", managed_policies.show_built_in_policy),
    Page("GET", "/people/new-policy", managed_policies.show_new_policy),
    Page("POST", "/people/new-policy", managed_policies.create_policy),
    Page("GET", "/people/roles/<name>/trust", holders.show_trust),
    Page("POST", "/people/roles/<name>/trust", holders.save_trust),
    Page("GET", "/people/<kind>", people.show_list),
    Page("POST", "/people/<kind>", people.create),
    Page("GET", "/people/<kind>/<name>", holders.show_holder),
    Page("POST", "/people/<kind>/<name>", holders.change_holder),
    Page("GET", "/people/<kind>/<name>/policy", holders.show_inline_policy),
    Page("POST", "/people/<kind>/<name>/policy", holders.save_inline_policy),
    Page("GET", "/buckets/<bucket>/settings", bucket_settings.show_settings),
    Page("GET", "/buckets/<bucket>/settings/usage", buckets.show_usage),
    Page("GET", "/buckets/<bucket>/settings/delete", buckets.show_end),
    Page("POST", "/buckets/<bucket>/settings/delete", buckets.delete_bucket),
    Page("GET", "/buckets/<bucket>/settings/xml/<kind>", bucket_documents.show_document),
    Page("POST", "/buckets/<bucket>/settings/xml/<kind>", bucket_documents.save_document),
    Page("GET", "/buckets/<bucket>/settings/lifecycle", lifecycle.show_rules),
    Page("POST", "/buckets/<bucket>/settings/lifecycle", lifecycle.save_rules),
    Page("POST", "/buckets/<bucket>/settings/lifecycle/preview", lifecycle.preview_rules),
    Page("GET", "/buckets/<bucket>/settings/<name>", bucket_settings.show_setting),
    Page("POST", "/buckets/<bucket>/settings/<name>", bucket_settings.save_setting),
    Page("GET", "/buckets/<bucket>/settings/policy", policies.show_policy),
    Page("POST", "/buckets/<bucket>/settings/policy", policies.save_policy),
    Page("POST", "/buckets/<bucket>/settings/policy/preview", policies.preview_policy),
    Page("POST", "/policy-fault", policy_editor.check_policy),
    Page("GET", "/health", conditions.show_conditions),
    Page("POST", "/health", conditions.change_silences),
    Page("GET", "/health/losses", conditions.show_losses),
    Page("POST", "/health/losses", conditions.acknowledge_losses),
    Page("GET", "/machines", machines.show_overview),
    Page("GET", "/machines/hosts/<node_id>", machines.show_host),
    Page("GET", "/machines/redundancy", machines.show_redundancy),
    Page("GET", "/machines/redundancy/count", machines.count_bucket),
    Page("GET", "/machines/work", machines.show_work),
    Page("POST", "/machines/work", machines.change_work),
    Page("GET", "/machines/managers", machines.show_managers),
    Page("POST", "/machines/managers", machines.remove_manager),
    Page("GET", "/machines/step", machine_steps.show_step),
    Page("POST", "/machines/step", machine_steps.make_step),
    Page("GET", "/migrations", migrations.show_migrations),
    Page("GET", "/migrations/new", migrations.show_source),
    Page("POST", "/migrations/new", migrations.connect_source),
    Page("GET", "/migrations/new/buckets", migration_plan.show_plan),
    Page("POST", "/migrations/new/buckets", migration_plan.plan),
    Page("GET", "/migrations/status/<name>", migrations.show_migration),
    Page("POST", "/migrations/status/<name>", migrations.change_migration),
    Page("GET", "/remotes", remotes.show_remotes),
    Page("POST", "/remotes", remotes.change_remotes),
    Page("GET", "/remotes/<name>", remotes.show_remote),
    Page("POST", "/remotes/<name>", remotes.save_remote),
    Page("GET", "/replication", replication.show_status),
    Page("POST", "/replication", replication.resync),
    Page("GET", "/buckets/<bucket>/settings/replication", replication.show_rules),
    Page("POST", "/buckets/<bucket>/settings/replication", replication.change_rules),
    Page("GET", "/tiers", tiers.show_tiers),
    Page("POST", "/tiers", tiers.change_tiers),
    Page("GET", "/keys", keys.show_keys),
    Page("POST", "/keys", keys.change_keys),
    Page("GET", "/backups", backups.show_backups),
    Page("POST", "/backups", backups.change_backups),
    Page("GET", "/backups/contents", backup_contents.show_contents),
    Page("POST", "/backups/restore", backup_contents.preview),
    Page("POST", "/backups/restore/start", backup_contents.restore),
    Page("GET", "/second-site", second_site.show_status),
    Page("GET", "/manual", manual.show_index),
    Page("GET", "/manual/<path:name>", manual.show_page),
)
MENU: Final[Sequence[MenuSection]] = (
    MenuSection("overview", "/overview", overview.is_visible),
    MenuSection("buckets", "/buckets"),
    MenuSection("jobs", "/jobs"),
    MenuSection("people", "/people", people.is_visible, more=("/access",)),
    MenuSection(
        "own_keys", "/people/keys", lambda console: people.has_own_keys(console) and not people.is_visible(console)
    ),
    MenuSection("migrations", "/migrations", _may("ListMigrations"), group="data"),
    MenuSection("replication", "/replication", _may("GetReplicationStatus"), group="data"),
    MenuSection("tiers", "/tiers", _may("ListTiers"), group="data"),
    MenuSection("remotes", "/remotes", _may("ListRemotes"), group="data"),
    MenuSection("backups", "/backups", backups.is_visible, group="data"),
    MenuSection("second_site", "/second-site", _may("GetSite"), group="data"),
    MenuSection("keys", "/keys", _may("ListKmsKeys"), group="system"),
    MenuSection("health", "/health", conditions.is_visible, group="system"),
    MenuSection("machines", "/machines", machines.is_visible, group="system"),
    MenuSection("live", "/live", live.is_visible, group="system"),
    MenuSection("manual", "/manual", group="help"),
)
