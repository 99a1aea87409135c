"""A gateway that starts before its database waits in its front process, which responds on both ports meanwhile."""

import os
import signal
import socket
import ssl
import sys
import time
from email.utils import formatdate
from functools import partial
from typing import Final

from app.adapters.metadata.mysql_outages import describe_outage
from app.cli.output import print_error
from app.cli.serve.starting import responding
from app.config.settings import Settings
from app.core.errors import Unavailable
from app.core.limits import HEAD_BYTES_MAX, MIB, PROBE_SECONDS_MAX
from app.operations.storage import stores
from app.runtime import service_manager
from app.runtime.http1.response import render_error
from app.runtime.probe_responses import respond_to_probe
from roles.node import tls

_QUIET_SECONDS: Final = 1.5  # during an ordinary restart, connections wait for the workers; below PROBE_SECONDS_MAX
_RETRY_SECONDS: Final = 0.5
_REPORT_SECONDS: Final = 60.0
_DISCARD_SECONDS_MAX: Final = 10.0
_S3_MESSAGE: Final = "The server cannot use its metadata database yet. The server log has the cause."


def wait_for_database(settings: Settings, s3: socket.socket, operations: socket.socket) -> None:
    """Return when the database of `metadata_url` has a writer and the current schema. A signal to stop exits with 0.

    Raises MigrationError and StoreError for what only an operator can correct.
    """
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # stays ignored under nohup
            signal.signal(number, lambda *_: sys.exit(0))
    outage = "no database server has accepted a connection yet"
    reported, reported_s = "", 0.0

    def unready() -> str:
        return f"waiting for the database: {outage}; the log has the details"

    probe = partial(respond_to_probe, context=tls.context_of(settings, tls.OPERATIONS), unready=unready)
    refuse = partial(_refuse_request, context=tls.context_of(settings, tls.S3))
    with responding(lambda: operations, probe, _QUIET_SECONDS), responding(lambda: s3, refuse, _QUIET_SECONDS):
        while True:
            try:
                stores.migrate_metadata(settings)
                return
            except Unavailable as error:
                if not (found := describe_outage(error, stores.database_address(settings))):
                    raise
                outage = found
                if outage != reported or time.monotonic() - reported_s > _REPORT_SECONDS:
                    reported, reported_s = outage, time.monotonic()
                    print_error(f"waiting for the database: {error}")
                    service_manager.show_status(f"waiting for the database: {error}")
            time.sleep(_RETRY_SECONDS)


def _refuse_request(client: socket.socket, context: ssl.SSLContext | None) -> None:
    """Raises OSError. The rest of the request is read, because most clients read no response until they have sent
    it, and closing the connection would reset it."""
    client.settimeout(PROBE_SECONDS_MAX)
    with client, context.wrap_socket(client, server_side=True) if context else client as connection:
        has_body = not connection.recv(HEAD_BYTES_MAX).startswith(b"HEAD ")
        date = f"Date: {formatdate(usegmt=True)}\r\n"
        connection.sendall(
            render_error(503, "ServiceUnavailable", _S3_MESSAGE, os.urandom(16), date, with_body=has_body)
        )
        deadline_s = time.monotonic() + _DISCARD_SECONDS_MAX
        while time.monotonic() < deadline_s and connection.recv(MIB // 16):
            pass
