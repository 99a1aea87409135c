"""`zapfs node`: reads the settings, and runs a verb."""

import argparse
import os
from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from app.cli.node.arguments import DEFAULT_CONFIG, DEFAULT_DIRECTORY
from app.cli.node.plan import check_settings
from app.cli.output import print_error
from app.config.settings import CONFIG_VARIABLE, Settings, resolve_settings
from app.core.callbacks import do_nothing
from app.core.errors import Corrupt, StoreError
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.runtime import process, service_manager


def run(given: argparse.Namespace, flags: Mapping[str, str]) -> int:
    """Returns the exit code: 2 if repeating the command cannot help, 1 after another failure. Raises SettingsError."""
    os.umask(0o077)
    settings = _settings(given, flags)
    if given.verb == "run" and given.check:  # with the rights of the service
        process.act_as_owner(settings.data_dir)
        settings = _settings(given, flags)
    try:
        check_settings(settings)
        if sum(bool(word.strip()) for word in flags.get("devices", "").split(",")) > len(settings.devices):
            raise InvalidSetting("--devices names a directory twice; list one directory on each disk")
        return _run_verb(given, settings)
    except (CannotStart, StoreError, OSError) as error:
        is_denied = isinstance(error, PermissionError) and os.geteuid() != 0
        print_error(f"{error}{'; run this command as root' if is_denied else ''}")
        service_manager.show_status(str(error))
        return InvalidSetting.code if isinstance(error, InvalidSetting | Corrupt) else CannotStart.code


def _settings(given: argparse.Namespace, flags: Mapping[str, str]) -> Settings:
    if given.config:
        given.config = given.config.absolute()
    has_default = not os.environ.get(CONFIG_VARIABLE) and DEFAULT_CONFIG.exists()
    settings = resolve_settings(flags, os.environ, given.config or (DEFAULT_CONFIG if has_default else None))
    is_default = settings.data_dir == resolve_settings({}, {}).data_dir and "data_dir" not in flags
    return replace(settings, data_dir=DEFAULT_DIRECTORY) if is_default else settings


def _run_verb(given: argparse.Namespace, settings: Settings) -> int:
    if given.verb == "replace-disk":
        from app.cli.node import disk_replacement

        return disk_replacement.run(given, settings)
    announce = do_nothing
    if given.verb != "run":
        from app.cli.node import setup  # the service would keep its modules in memory

        if given.verb == "token":
            return setup.print_token(given, settings)
        setup.enrol(given, settings)
        if not given.foreground:
            return setup.start_service(given, settings)
        announce = partial(setup.announce, given, settings)
    elif given.check:
        from app.cli.node import start_check

        return start_check.run(settings)
    from app.cli.node.supervision import run_node

    return run_node(settings, given.config, announce)
