"""Builds the clients of key services outside ZapFS, which hold KMS keys (setting kms_services)."""

import os
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from app.adapters.kms.local import Sealer
from app.adapters.kms.services import NOT_RENEWED, REFUSED, UNANSWERED, ConfiguredKeyServices
from app.config.settings import Settings
from app.core.cluster import ClusterState
from app.core.cluster.restrictions import Restrictions
from app.core.health import codes
from app.core.key_services import VAULT, parse_service_url
from app.core.limits import KEY_ACCESS_SECONDS, KEY_FRESH_SECONDS
from app.ports.key_services import KeyService
from app.runtime.telemetry.metrics import Labels, Readings
from app.services.kms import Keyring, held_materials
from app.services.storage.encryption import ObjectEncryption
from roles.node.process import WorkerProcess

_KEYS_TASK: Final = "key services"
_TOKENS_TASK: Final = "key service tokens"
_FAILURES: Final = {UNANSWERED: _KEYS_TASK, REFUSED: _KEYS_TASK, NOT_RENEWED: _TOKENS_TASK}
"""Event -> the task of which it is a failure."""


def build_key_services(running: WorkerProcess, state: Callable[[], ClusterState]) -> ConfiguredKeyServices:
    """A process has one of these. `state`: returns the newest control state here."""
    services = configured_services(running.config.settings)
    found = ConfiguredKeyServices(services, time.monotonic, partial(_report, running))
    if services:
        renewing = running.run_every(_KEYS_TASK, KEY_FRESH_SECONDS, lambda: found.renew(held_materials(state())))
        renewing.run_now()
        running.run_every(_TOKENS_TASK, KEY_ACCESS_SECONDS, found.keep_access).run_now()
        running.readings.append(partial(_readings, found))
        running.conditions.append(lambda: codes.KEY_TOKEN_EXPIRING.each(list(found.token_warnings.values())))
    return found


def _report(running: WorkerProcess, event: str, reason: str) -> None:
    task = _FAILURES.get(event, "")
    if task in running.tasks:  # the tasks exist only if a service is configured
        running.failure_reporter(task, event)(reason)
    else:
        running.log.write("warning", event, reason=reason)


def _readings(services: ConfiguredKeyServices) -> Readings:
    left: dict[Labels, float] = {(("service", name),): seconds for name, seconds in services.token_seconds().items()}
    return {"zapfs_key_service_token_seconds": ("Seconds until the token of a key service expires.", left)}


def background_encryption(
    settings: Settings, sealer: Sealer, state: Callable[[], ClusterState], services: ConfiguredKeyServices
) -> ObjectEncryption:
    """The encryption of what background work reads and writes."""
    keyring = Keyring(
        state, sealer.open_material, services=services, restrictions=Restrictions(settings.kms_key_accounts)
    )
    return ObjectEncryption(keyring, os.urandom, over_http=False)


def configured_services(settings: Settings) -> dict[str, KeyService]:
    """The clients of `kms_services`, by name."""
    found: dict[str, KeyService] = {}
    for text in settings.kms_services:
        name, url, file = text.split(" ")
        address = parse_service_url(url)
        if address.kind == VAULT:
            from app.adapters.kms.vault import VaultTransit

            found[name] = VaultTransit(address, file)
        else:
            from app.adapters.kms.aws import AwsKms

            found[name] = AwsKms(address, file)
    return found
