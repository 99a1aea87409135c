"""`zapfs node run --check`: finds what would keep a role from starting. A node runs it before each restart."""

import os
import tempfile
from base64 import b64decode
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from app.adapters.client_tls import provider_context
from app.cli.node import checks, shared
from app.cli.node.own_address import why_missing
from app.cli.node.plan import MachinePlan, read_plan
from app.cli.output import print_error, print_line
from app.cli.serve.role_plan import FILE_HOST, GATEWAY
from app.config.settings import Settings, resolve_settings
from app.core.cluster.shared_settings import changed_secrets
from app.core.errors import Unavailable
from app.core.foreign_text import shell_word
from app.operations.database.gateway_database import saved_state
from app.operations.node import credentials, shared_files
from app.operations.node.data_dir import InvalidSetting
from app.operations.storage.known_devices import KnownDevices
from app.runtime import mounts
from roles.jobs.notification_targets import check_targets
from roles.node import tls

_OWN_SECRETS: Final = {
    "master_key": ("iam_master_key", "iam_master_key_file"),
    "cluster_secret": ("cluster_secret", "cluster_secret_secondary"),
}
"""The settings that would override a rotated secret."""


def run(source: shared.SettingsSource) -> int:
    """Check the next start, with the shared settings that it would adopt. Returns the exit code. Raises CannotStart,
    SettingsError, OSError, StoreError."""
    plan = read_plan(source.read())
    version = plan.pending_settings() or plan.record.shared
    secrets = changed_secrets(plan.record.shared.secrets, version.secrets)
    with tempfile.TemporaryDirectory() as directory:
        shared_files.write_files(version.current, Path(directory))
        settings = source.over(version.current, Path(directory))
        plan = replace(plan, settings=settings, record=shared.with_version(plan.record, version))
        load_files(plan, Path(directory))
    problems = [*filter(None, [why_missing(plan.machine.address)]), *_new_device_problems(plan)]
    problems += _secret_problems(plan, secrets)
    if plan.machine.vote:
        problems += checks.mariadb_problems(settings)
    for problem in problems:
        print_error(problem)
    if problems:
        return InvalidSetting.code
    print_line("the settings are valid")
    return 0


def load_files(plan: MachinePlan, scratch: Path) -> None:
    """Read each role's settings, and the files that they name. Raises CannotStart, SettingsError, OSError."""
    warnings: list[str] = []
    for kind, member in plan.roles().items():
        copy = replace(member, config=scratch / member.config.name)
        copy.write()
        settings = resolve_settings({}, {}, copy.config)
        warnings += tls.check_certificates(settings)
        if kind == GATEWAY:
            _load_gateway_files(settings)
    for warning in dict.fromkeys(warnings):
        print_line(f"warning: {warning}")


def _load_gateway_files(settings: Settings) -> None:
    check_targets(settings)
    try:
        provider_context(settings.identity_ca_file)
    except Unavailable as error:
        raise InvalidSetting(str(error)) from error


def _secret_problems(plan: MachinePlan, changed: dict[str, tuple[str, ...]]) -> Iterator[str]:
    own = [name for secret in changed for name in _OWN_SECRETS.get(secret, ()) if getattr(plan.settings, name)]
    if own:
        yield f"a rotation cannot change a machine's own secrets. Remove {', '.join(own)} from its node.toml"
    elif plan.machine.is_full:
        keys = tuple(map(b64decode, changed.get("master_key", ()))) or plan.master_keys()
        state = saved_state(replace(plan.settings, data_dir=plan.data_dir(GATEWAY)))
        if problem := credentials.undecryptable(state, (*keys, *plan.settings.iam_master_keys_decrypt_only)):
            yield f"a master key is missing: {problem}. Copy {plan.directory.master_key_file} from another machine"


def _new_device_problems(plan: MachinePlan) -> Iterator[str]:
    """A file host starts without a device that it has used before, but not without a new one."""
    known = KnownDevices(plan.data_dir(FILE_HOST)).read()
    for path in (Path(device) for device in plan.settings.devices if device not in known):
        if os.access(mounts.nearest_existing(path), os.W_OK | os.X_OK):
            yield from checks.directory_problems([path])
        else:
            yield (
                f"the service cannot write to {path}. Mount its disk below /disks, and run "
                f"`install -d -o zapfs -g zapfs -m 700 {shell_word(str(path))}`"
            )
