"""`zapfs node rotate` replaces the secrets of a cluster in three rounds of restarts.

Manual: docs/reference/nodes.md.
"""

import argparse
import os
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from app.cli.admin.node_commands import MACHINES_PATH, Listing
from app.cli.node import publication, running_node
from app.cli.node.plan import MachinePlan, read_plan
from app.cli.output import print_error, print_lines
from app.core.cluster.shared_settings import ClusterSecrets, SharedSettings, begin_rotation, continue_rotation
from app.operations.node.data_dir import CannotStart, InvalidSetting

_SECRETS: Final = {
    "master-key": ("master_key",),
    "cluster-secret": ("cluster_secret",),
    "database": ("database_password", "database_secret"),
}
_REMEDY: Final = "The cluster keeps serving. Fix that, and repeat the command"


def run(given: argparse.Namespace, plan: MachinePlan) -> int:
    """Each step follows from the newest version, so any full machine can continue an interrupted rotation. Returns the
    exit code. Raises CannotStart, OSError, StoreError, RequestRefused."""
    publication.require_full_machine(plan)
    if unknown := [word for word in given.secrets if word not in _SECRETS]:
        raise InvalidSetting(f"{unknown[0]} cannot be rotated; specify any of {', '.join(_SECRETS)}, or none for all")
    asked = [name for word in given.secrets for name in _SECRETS[word]]
    newest = plan.open_settings(plan.roster.newest_settings)
    rotated = _unfinished(plan, newest)
    if not rotated:
        _require_all_machines(plan)
    elif set(asked) <= set(rotated):
        print_error(f"continuing the rotation of {', '.join(rotated)}")
    else:
        raise CannotStart(
            f"the rotation of {', '.join(rotated)} has not ended. Finish it with `zapfs node rotate`, then repeat this "
            "command"
        )
    plan = _wait(plan, newest.version)
    secrets = newest.secrets
    if not rotated:
        secrets = begin_rotation(secrets, publication.secrets_in_use(plan), _new_secrets(given.secrets))
        rotated = secrets.rotating
        plan = _take_step(given, plan, secrets, "1 of 3: all machines accept the new secrets")
    if secrets.rotating and not secrets.is_switched:
        secrets = continue_rotation(secrets)
        plan = _take_step(given, plan, secrets, "2 of 3: all machines use the new secrets")
    if "master_key" in secrets.rotating:
        running_node.wait(lambda: _reseal(plan))
    if secrets.rotating:
        _take_step(given, plan, continue_rotation(secrets), "3 of 3: all machines refuse the old secrets")
    lines = [f"Rotated: {', '.join(rotated)}. Take a backup, then run `zapfs backup recovery-file FILE` again."]
    if "master_key" in rotated:
        directory = plan.directory
        lines.append(f"Keep a copy of {directory.master_key_file}. Older backups need {directory.retired_keys_file}.")
    print_lines(lines)
    return 0


def _unfinished(plan: MachinePlan, newest: SharedSettings) -> tuple[str, ...]:
    """The secrets of a rotation that has not ended. Only a machine that is still at its second step shows that the
    third has not: other restarts and joins must not make a new rotation look like the end of an earlier one."""
    if newest.rotated and any(row["settings_version"] == newest.version - 1 for row in _machines(plan)):
        return newest.rotated
    return newest.secrets.rotating


def _machines(plan: MachinePlan) -> list[Listing]:
    listing = running_node.admin_client(plan.directory.root).request("GET", MACHINES_PATH)
    return list(listing["machines"])


def _require_all_machines(plan: MachinePlan) -> None:
    if absent := [row["name"] for row in _machines(plan) if row["state"] in ("down", "unknown", "joining")]:
        raise CannotStart(f"a rotation needs all machines. Start, replace or remove {', '.join(absent)} first")


def _new_secrets(words: Sequence[str]) -> dict[str, str]:
    names = (name for word in words or _SECRETS for name in _SECRETS[word])
    return {
        name: os.urandom(16).hex() if name == "database_password" else b64encode(os.urandom(32)).decode()
        for name in names
    }


def _take_step(given: argparse.Namespace, plan: MachinePlan, secrets: ClusterSecrets, text: str) -> MachinePlan:
    shared = replace(plan.record.shared, secrets=secrets)
    version = publication.publish(plan, shared, allow_downtime=given.allow_downtime)
    print_error(f"step {text}")
    return _wait(plan, version)


def _wait(plan: MachinePlan, version: int) -> MachinePlan:
    """Returns the plan once every machine uses this version."""
    running_node.wait(publication.SettingsProgress(plan, version, _REMEDY, needs_all=True).why_unfinished)
    plan = read_plan(plan.settings)
    if plan.roster.newest_settings.version != version:
        raise CannotStart("the shared settings were changed meanwhile; repeat the command")
    return plan


def _reseal(plan: MachinePlan) -> str:
    left = running_node.admin_client(plan.directory.root).request("POST", "/v1/master-key/reseal")["left"]
    return f"{left} secrets are still encrypted with the old master key" if left else ""
