"""Publishes a version of the shared settings, and waits until the machines use it."""

import time
from base64 import b64encode
from dataclasses import replace
from typing import Final

from app.adapters.cluster.sealed_settings import seal_settings
from app.cli.admin.node_commands import MACHINES_PATH, Listing
from app.cli.admin.spec import RequestRefused
from app.cli.node import running_node
from app.cli.node.plan import MachinePlan
from app.cli.node.restart import settings_obstacle
from app.cli.serve.role_plan import FILE_HOST
from app.config.settings import SETTINGS
from app.core.cluster.machines import VOTING_NODES
from app.core.cluster.shared_settings import ClusterSecrets, SettingValues, SharedSettings
from app.core.limits import HEARTBEAT_SECONDS_MAX, KIB
from app.operations.node.credentials import sealer_of
from app.operations.node.data_dir import CannotStart, InvalidSetting

_SEALED_BYTES_MAX: Final = 28 * KIB  # in hex, it must fit into a request to the admin API
_NOT_FOR_STORAGE: Final = ("tls_certificates", "tls_keys")


def require_full_machine(plan: MachinePlan) -> None:
    """Raises CannotStart."""
    if not plan.machine.is_full:
        raise CannotStart("this machine is storage-only and has no master key; run the command on another machine")


def secrets_in_use(plan: MachinePlan) -> ClusterSecrets:
    """Outside a rotation. Raises CannotStart."""
    return ClusterSecrets(
        master_key=tuple(b64encode(key).decode() for key in plan.master_keys()),
        cluster_secret=(b64encode(plan.cluster_secrets()[0]).decode(),),
        database_password=(plan.record.database_password,),
        database_secret=(plan.record.database_secret,),
    )


def publish(plan: MachinePlan, shared: SharedSettings, *, allow_downtime: bool) -> int:
    """Record the content of `shared` as the next version, and return its number. Raises CannotStart, StoreError."""
    rotated = () if shared.secrets.rotating else plan.open_settings(plan.roster.newest_settings).secrets.rotating
    in_force = plan.open_settings(plan.roster.settings)
    version = plan.roster.newest_settings.version + 1
    needs_restart = in_force.needs_restart_for(shared)
    if needs_restart and len(plan.roster.voters) < VOTING_NODES and not allow_downtime:
        raise CannotStart(
            "this change restarts the only voting node, which interrupts the service. Add --allow-downtime"
        )
    shared = replace(shared, version=version, base=version if needs_restart else in_force.base, rotated=rotated)
    full = seal_settings(sealer_of(plan.master_keys()), shared)
    storage = seal_settings(sealer_of(plan.cluster_secrets()), storage_part(shared))
    if len(full) > _SEALED_BYTES_MAX:
        raise InvalidSetting(
            f"the shared settings and their files take {len(full)} bytes compressed, with those for an undo; the "
            f"limit is {_SEALED_BYTES_MAX}. Set the largest file in each node.toml instead"
        )
    content = {"sealed": full.hex(), "sealed_storage": storage.hex(), "allow_downtime": allow_downtime}
    try:
        running_node.change_roster(plan.directory.root, "settings", content)
    except RequestRefused as error:
        raise CannotStart(f"the change was not confirmed: {error}") from error
    return version


def storage_part(shared: SharedSettings) -> SharedSettings:
    """What a storage-only machine receives: the settings of a file host, and no other secret than the cluster's."""
    values = {
        name: text
        for name, text in shared.current.values.items()
        if FILE_HOST in SETTINGS[name].metadata["roles"]
        if not SETTINGS[name].metadata["secret"] and name not in _NOT_FOR_STORAGE
    }
    secrets = ClusterSecrets(cluster_secret=shared.secrets.cluster_secret)
    return SharedSettings(shared.version, shared.base, SettingValues(values), secrets=secrets)


class SettingsProgress:
    """Follows one version. `needs_all`: wait also for machines that are down. `remedy`: after a machine's refusal."""

    def __init__(self, plan: MachinePlan, version: int, remedy: str, *, needs_all: bool) -> None:
        self._plan = plan
        self._version = version
        self._remedy = remedy
        self._needs_all = needs_all
        self._unfinished_s = time.monotonic()
        self.listing: Listing = {}

    def why_unfinished(self) -> str:
        """For `running_node.wait`."""
        self.listing = running_node.admin_client(self._plan.directory.root).request("GET", MACHINES_PATH)
        late = [row for row in self.listing["machines"] if row["settings_version"] < self._version]
        for row in late:
            if row["problem"].startswith(settings_obstacle(self._version)):
                users = ", ".join(other["name"] for other in self.listing["machines"] if other not in late)
                effect = f"It is already in use on {users}" if users else "No machine uses it"
                raise CannotStart(
                    f"the change has stopped at {row['name']}, which {row['problem']}. {effect}. {self._remedy}"
                )
        awaited = [row["name"] for row in late if self._needs_all or row["state"] != "down"]
        if awaited or self.listing["restarting"] or self._plan.directory.read_roster().settings.version < self._version:
            self._unfinished_s = time.monotonic()
            problems = [f"{row['name']}: {row['problem']}" for row in self.listing["machines"] if row["problem"]]
            down = (row["name"] for row in self.listing["machines"] if row["state"] == "down")
            problems += [f"start {name}, or replace it with `zapfs node token --replace {name}`" for name in down]
            rest = f"the settings are not in use yet on {', '.join(awaited)}" if awaited else "the last restart"
            return "; ".join([self.listing["waiting_for"] or rest, *problems])
        if late and time.monotonic() - self._unfinished_s < 2 * HEARTBEAT_SECONDS_MAX:  # it may only seem to be down
            return f"{late[0]['name']} does not respond"
        return ""
