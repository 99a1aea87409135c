"""Imports the module of a role, and runs it."""

import gc
from collections.abc import Callable

from app.cli.output import print_error
from app.config.settings import GATEWAY, MANAGER, SERVER, Settings
from app.core.limits import CONNECTIONS_MAX


def serve_role(role: str, settings: Settings) -> int:
    """Run a role until it is stopped."""
    from app.runtime import process

    run: Callable[[Settings], int]
    process.silence_grpc()
    gc.disable()  # what is imported stays: looking for garbage in it takes a sixth of the time
    if role == SERVER:
        from app.cli.serve import server

        run = server.run
    elif role == MANAGER:
        from app.cli.serve import cluster_manager

        run = cluster_manager.run
    elif role == GATEWAY:
        from app.cli.serve import cluster_gateway

        run = cluster_gateway.run
    else:
        from app.cli.serve import cluster_file_host

        run = cluster_file_host.run
    gc.collect()  # once, so that no worker inherits the argument parser
    gc.freeze()
    gc.enable()
    open_files = process.raise_open_file_limit()
    if (connections := process.connections_max(open_files)) < CONNECTIONS_MAX:
        text = f"warning: with the hard limit of {open_files} open files, each worker serves {connections} connections"
        print_error(
            f"{text} instead of {CONNECTIONS_MAX}. Raise the limit with ulimit -n, LimitNOFILE= or --ulimit nofile="
        )
    return run(settings)
