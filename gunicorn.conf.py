"""Settings and hooks of gunicorn, for each master process that `zapfs` starts.

Everything that differs between starts comes from the inherited configuration.
"""

import gc
import html
import signal
import sys
from importlib import import_module
from pathlib import Path

sys.path.append(sys.path.pop(0))  # gunicorn puts the working directory first, and that may hold another `app`
sys.path.insert(0, str(Path(__file__).parent))

import gevent.events
import gunicorn.util

from app.core import limits
from app.runtime import process
from app.runtime.installation import Installation
from app.runtime.processor import can_run_c_parser
from app.runtime.telemetry import log, metrics
from roles.node import inherited_config, tls

_config = inherited_config.read()
_settings = _config.settings
process.die_with_parent(_config.parent)

# Address and workers.
bind = f"fd://{_config.listener}"  # the front process bound it, so no other process can take the port in between
proc_name = f"zapfs-{_config.role}"
workers = _settings.workers if _config.role in inherited_config.MULTI_WORKER_ROLES else 1
worker_class = "app.runtime.http1.worker.LeanWorker" if _settings.worker_class == "lean" else "gevent"
http_parser = "auto" if can_run_c_parser() else "python"  # of gunicorn's own worker
worker_connections = process.connections_max(process.raise_open_file_limit())
backlog = _settings.backlog
reuse_port = False
# The application is loaded after the fork, because databases and threads do not survive one. Its modules are loaded
# before, once for all workers (see on_starting). A role with one worker loads them after the fork: the worker would
# copy many of their pages by changing reference counts, and the master would keep the originals.
preload_app = False
_preloads = _config.role in inherited_config.MULTI_WORKER_ROLES
_installation = Installation(Path(__file__).parent, ("app", "roles", "migrations"))

# TLS. The certificates are read before the fork, so that all workers know each other's session tickets.
if tls.is_encrypted_role(_settings, _config.role):
    certfile = _settings.tls_certificates[0]  # informs gunicorn that there is TLS; ssl_context has the rest
    tls.certificates(_settings)


def ssl_context(config, default_ssl_context_factory):
    """The context that takes over renewed certificates."""
    return tls.certificates(_settings).context


# Timeouts.
timeout = limits.WORKER_SILENT_SECONDS_MAX
graceful_timeout = max(1, _settings.shutdown_timeout_s) + limits.WORKER_CUT_SECONDS
keepalive = limits.IDLE_SECONDS_MAX

# Limits of request headers for gunicorn's own worker; the lean worker has the same.
limit_request_line = 8190  # the most gunicorn takes
limit_request_fields = limits.HEAD_FIELDS_MAX
limit_request_field_size = limits.HEAD_BYTES_MAX
# WSGI cannot distinguish header a_b from a-b, so gunicorn's own worker must refuse a_b: it could neither treat
# `x_amz_acl` as `x-amz-acl` nor drop `x-amz-meta-a_b`. The lean worker keeps names as they are.
header_map = "refuse"
forwarded_allow_ips = ""  # a client's address is its socket's

# Logging: gunicorn's own only from warnings on.
accesslog = None
loglevel = "warning"
logconfig_dict = log.library_logging(_settings.log_level)
control_socket_disable = True


def on_starting(server):
    """Import the modules that the workers share, before the fork. Nothing is opened here."""
    gc.disable()  # as in app/cli/command.py
    if _preloads:
        _import_role()
    metrics.use_shared_files()
    # gevent would search all installed packages for plugins 25 times while it patches a worker. ZapFS uses none.
    gevent.events.notify_and_call_entry_points = gevent.events.notify
    gunicorn.util.write_error = _write_error
    gc.freeze()
    gc.enable()


def pre_fork(server, worker):
    """In the master, before each worker."""
    worker.tmp.last_update = process.excusing_disk_waits(worker.tmp.last_update, lambda: worker.pid)
    process.prepare_fork()


def when_ready(server):
    """Ignore Ctrl-C and the end of the terminal, which reach the whole group: the front process stops the others."""
    _leave_terminal_signals()


def post_fork(server, worker):
    """A worker must not outlive its master.

    Signals get their default action until the worker has its own handlers. The handlers inherited from the master would
    ignore a stop, and the master would wait in vain.
    """
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    process.die_with_parent(server.pid)
    if _preloads:
        return
    process.limit_malloc_arenas()
    if worker.age > 1:  # replaces a worker that ended, and must not mix the modules of two releases
        _installation.require_unchanged()
    gc.disable()
    _import_role()
    gc.collect()  # each dataclass with slots leaves a class behind
    gc.freeze()
    gc.enable()


def post_worker_init(worker):
    """After the application is built, exclude its objects from garbage collection."""
    _leave_terminal_signals()
    if hasattr(worker.wsgi, "follow_worker"):
        worker.wsgi.follow_worker(lambda: not worker.alive)
    sys.setswitchinterval(limits.SWITCH_SECONDS)
    gc.collect()
    gc.freeze()


def worker_exit(server, worker):
    """After the last request: finish queued writes, flush log and metrics."""
    application = sys.modules.get("wsgi")
    if application is not None and hasattr(application, "application"):
        application.application.close()


def child_exit(server, worker):
    """In the master, after a worker ended in any way."""
    metrics.forget_process(worker.pid)


def _write_error(sock, status, reason, message):
    """The response of gunicorn's own worker to a malformed request. gunicorn builds it with textwrap.dedent, which
    since Python 3.14 removes the CR from the empty line after the headers."""
    body = f"<html><body><h1>{reason}</h1>{html.escape(message)}</body></html>\n".encode("latin-1", "xmlcharrefreplace")
    head = f"HTTP/1.1 {status} {reason}\r\nConnection: close\r\nContent-Type: text/html\r\nContent-Length: {len(body)}"
    gunicorn.util.write_nonblock(sock, f"{head}\r\n\r\n".encode("latin-1") + body)


def _import_role():
    """Before gevent patches the process."""
    import_module(inherited_config.BUILDERS[_config.role])
    if _settings.metadata_url:
        import_module("app.adapters.metadata.mysql")


def _leave_terminal_signals():
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
