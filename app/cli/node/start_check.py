"""`zapfs node run --check`: finds what would keep a role from starting. A node runs it before each restart."""

import os
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from app.cli.node import checks
from app.cli.node.plan import MachinePlan, read_plan
from app.cli.output import print_error, print_line
from app.cli.serve.role_plan import FILE_HOST
from app.config.settings import Settings, resolve_settings
from app.core.foreign_text import shell_word
from app.operations.node.data_dir import InvalidSetting
from app.operations.storage.known_devices import KnownDevices
from app.runtime import mounts
from roles.node import tls


def run(settings: Settings) -> int:
    """Returns the exit code. Raises CannotStart, SettingsError, OSError, StoreError."""
    plan = read_plan(settings)
    with tempfile.TemporaryDirectory() as directory:
        for member in plan.roles().values():
            copy = replace(member, config=Path(directory, member.config.name))
            copy.write()
            for warning in tls.check_certificates(resolve_settings({}, {}, copy.config)):
                print_line(f"warning: {warning}")
    problems = list(_new_device_problems(plan))
    if plan.machine.vote:
        problems += checks.mariadb_problems(settings)
    for problem in problems:
        print_error(problem)
    if problems:
        return InvalidSetting.code
    print_line("the settings are valid")
    return 0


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
