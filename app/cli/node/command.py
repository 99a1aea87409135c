"""`zapfs node`: reads the settings, and runs a verb."""

import argparse
import os
from collections.abc import Mapping
from functools import partial
from importlib import import_module
from typing import Final

from app.cli.admin.spec import RequestRefused
from app.cli.node.plan import check_settings, read_plan
from app.cli.node.shared import SettingsSource
from app.cli.output import print_error, print_line
from app.config.settings import Settings
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, StoreError
from app.core.foreign_text import shell_word
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.runtime import process, service_manager

_CHANGES: Final = {
    "configure": "configure",
    "rotate": "rotation",
    "move": "move",
    "continue-alone": "survivor",
    "replace-disk": "disk_replacement",
    "add-disk": "disk_addition",
}
"""The module of each verb that changes a running cluster. The service would keep all of them in memory."""


def run(given: argparse.Namespace, flags: Mapping[str, str]) -> int:
    """Returns the exit code: 2 if repeating the command cannot help, 1 after another failure. Raises SettingsError."""
    os.umask(0o077)
    source = SettingsSource(flags, given.config and given.config.absolute())
    given.config = source.config
    try:
        settings = source.read()
        check_settings(settings)
        if sum(bool(word.strip()) for word in flags.get("devices", "").split(",")) > len(settings.devices):
            raise InvalidSetting("--devices names a directory twice; list one directory on each disk")
        _warn_about_ignored_devices(source, settings)
        return _run_verb(given, source)
    except (CannotStart, StoreError, RequestRefused, OSError) as error:
        is_denied = isinstance(error, PermissionError) and os.geteuid() != 0
        print_error(f"{error}{'; run this command as root' if is_denied else ''}")
        service_manager.show_status(str(error))
        return InvalidSetting.code if isinstance(error, InvalidSetting | Corrupt) else CannotStart.code


def _warn_about_ignored_devices(source: SettingsSource, settings: Settings) -> None:
    """A disk is added in the settings file, but a restart of `--foreground` repeats the flags of the first start."""
    if ignored := source.hidden_devices(settings):
        every = ",".join([*map(str, settings.devices), *ignored])
        print_error(
            f"warning: --devices overrides the setting `devices`, so this machine does not use {', '.join(ignored)}. "
            f"To add to its devices, start with `--devices {shell_word(every)}`"
        )


def _run_verb(given: argparse.Namespace, source: SettingsSource) -> int:
    announce = do_nothing
    if given.verb in _CHANGES:
        code: int = import_module(f"app.cli.node.{_CHANGES[given.verb]}").run(given, read_plan(source.read()))
        return code
    if given.verb != "run":
        from app.cli.node import setup  # the service would keep its modules in memory

        if given.verb == "token":
            return setup.print_token(given, source.read())
        setup.enrol(given, source.read())
        if given.verb == "join" and given.dry_run:
            print_line("dry run: nothing was changed. This machine can join")
            return 0
        if not given.foreground:
            return setup.start_service(given, source)
        announce = partial(setup.announce, given, source)
    elif given.check:
        from app.cli.node import start_check

        process.act_as_owner(source.read().data_dir)  # with the rights of the service
        return start_check.run(source)
    from app.cli.node.supervision import run_node

    return run_node(source, announce)
