"""Opens a new version of the shared settings on a manager, and records it in the roster."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from app.adapters.cluster.sealed_settings import open_settings
from app.adapters.kms.local import Sealer
from app.config.settings import Settings
from app.core.cluster.machines import SealedSettings
from app.core.errors import CommandRefused, Corrupt
from app.core.health import codes
from app.core.health.conditions import Condition
from app.operations.node.credentials import sealer_of
from app.services.cluster.machines.admission import require_roster
from app.services.cluster.machines.settings_rollout import with_published
from app.services.cluster.machines.view import MachinesView, put_roster
from app.services.context import CommandSubmitter


class SettingsDesk:
    """Accepts only authentic versions. `observe` has every acknowledged change. `sealer`: of the master keys."""

    def __init__(
        self, commands: CommandSubmitter, observe: Callable[[], MachinesView], sealer: Sealer, settings: Settings
    ) -> None:
        self._commands = commands
        self._observe = observe
        self._sealer = sealer
        self._cluster_secrets = settings.cluster_secret, settings.cluster_secret_secondary

    def publish(self, sealed: SealedSettings) -> None:
        """Its version is taken from the encrypted content, so an old one cannot be sent again. Raises CommandRefused,
        Unavailable."""
        view = self._observe()
        require_roster(view)
        try:
            shared = open_settings(self._sealer, sealed.full)
            storage = open_settings(sealer_of(self._cluster_secrets), sealed.storage)
        except Corrupt as error:
            text = f"{error}. Only `zapfs node configure`, run as root on a machine of this cluster, can change them"
            raise CommandRefused("InvalidInput", text) from error
        if storage.version != shared.version:
            raise CommandRefused("InvalidInput", "the two parts of the shared settings belong to different versions")
        numbered = replace(sealed, version=shared.version, base=shared.base)
        is_rotation = bool(shared.secrets.rotating or shared.rotated)
        put_roster(self._commands, with_published(view, numbered, changes_secrets=is_rotation))


def rotation_conditions(sealer: Sealer, sealed: SealedSettings) -> Iterator[Condition]:
    """Only the command takes the next step of a rotation, so an interrupted one would otherwise stay unnoticed."""
    if not sealed.full:
        return
    try:
        names = open_settings(sealer, sealed.full).secrets.rotating
    except Corrupt as error:
        yield codes.CHECK_FAILED(
            f"this manager cannot read the shared settings, so an unfinished rotation would stay unnoticed: {error}",
            subject="shared settings",
            remedy="run `zapfs node run --check` on its machine, which needs the release and master keys of the others",
        )
        return
    if names:
        message = f"the rotation of {', '.join(names)} has not ended, so the old secrets are still accepted"
        yield codes.ROTATION_UNFINISHED(message)
