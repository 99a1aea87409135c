"""Makes test results independent of the shell that started the tests."""

import json
import locale
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from unittest import mock

from deploy.needs import cache_directory

_SAVED_PROXIES = "ZAPFS_TESTS_PROXIES"
_SIGNALS = (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGTERM)


def isolate() -> None:
    """Reset the signal handling, umask, locale and variables that this process inherited; its children inherit ours."""
    # A shell ignores SIGINT and SIGQUIT for background jobs, and nohup ignores SIGHUP. Ignoring survives exec.
    for number in _SIGNALS:
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
    os.umask(0o022)
    proxies = {name: value for name, value in os.environ.items() if name.lower().endswith("_proxy")}
    os.environ.setdefault(_SAVED_PROXIES, json.dumps(proxies))
    for name in list(os.environ):
        inherited = name in proxies or name.startswith(("AWS_", "S3_", "ZAPFS_", "LC_", "LANG", "COLUMNS"))
        if inherited and not name.startswith("ZAPFS_TESTS_"):
            del os.environ[name]
    os.environ.update(
        LC_ALL="C.UTF-8",
        AWS_CONFIG_FILE=os.devnull,
        AWS_SHARED_CREDENTIALS_FILE=os.devnull,
        AWS_EC2_METADATA_DISABLED="true",
        PATH=f"{os.environ['PATH']}:{cache_directory() / 'bin'}",
    )
    with suppress(locale.Error):  # some systems lack this locale; Python then uses UTF-8 anyway
        locale.setlocale(locale.LC_CTYPE, "C.UTF-8")


@contextmanager
def user_proxies() -> Iterator[None]:
    """Restore the user's proxy variables, for a download."""
    with mock.patch.dict(os.environ, json.loads(os.environ.get(_SAVED_PROXIES, "{}"))):
        yield
