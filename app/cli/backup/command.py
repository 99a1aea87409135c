"""Runs `zapfs backup` and `zapfs checkpoint`.

Exit codes: 0 done, 1 failed or only partly successful, 2 wrong arguments, 3 no response from the server.
"""

import argparse
import os
import sqlite3

from app.cli.admin.client import ENDPOINT_VARIABLE
from app.cli.backup.arguments import OBJECT_OPTIONS, ONLINE_VERBS
from app.cli.backup.reports import CLUSTER_REFUSALS
from app.cli.output import print_error
from app.config.settings import Settings
from app.core.errors import CommandRefused, StoreError
from app.operations.node import data_dir
from app.operations.node.data_dir import CannotStart
from app.runtime.pem_files import PemError
from migrations.run import MigrationError


def run(given: argparse.Namespace, settings: Settings) -> int:
    """Returns the exit code; unless it is 0, stderr has the reason."""
    is_node = settings.cluster_secret or data_dir.read_owner(settings.data_dir)
    lacks_gateway = _is_online(given) and not (
        settings.cluster_secret or given.profile or os.environ.get(ENDPOINT_VARIABLE)
    )
    if is_node and (given.command == "checkpoint" or lacks_gateway) and not getattr(given, "endpoint", None):
        print_error(CLUSTER_REFUSALS[given.command])
        return 1
    try:
        return _run_verb(given, settings)
    except (CannotStart, StoreError, CommandRefused, MigrationError, PemError, sqlite3.Error) as error:
        print_error(str(error))
    except OSError as error:
        print_error(f"{error.filename or settings.data_dir}: {error.strerror or error}")
    except ValueError as error:
        print_error(f"invalid arguments: {error}")
        return 2
    return 1


def _is_online(given: argparse.Namespace) -> bool:
    is_direct_prune = given.verb == "prune" and (given.recovery_file or given.dry_run or given.allow)
    return given.verb in ONLINE_VERBS and not is_direct_prune


def _run_verb(given: argparse.Namespace, settings: Settings) -> int:
    if _is_online(given):
        from app.cli.backup import online

        return online.run(given, settings)
    if given.verb == "prune":
        from app.cli.backup import prune

        return prune.run(given, settings)
    if given.command == "checkpoint":
        from app.cli.backup import checkpoints

        return checkpoints.run(given, settings)
    options = (*OBJECT_OPTIONS, "name" if given.verb == "list" else "json")
    if given.verb in ("list", "restore") and any(vars(given).get(name) not in (None, False) for name in options):
        from app.cli.backup import objects

        return objects.run(given, settings)
    from app.cli.backup import stored

    return stored.run(given, settings)
