"""Talks to the service manager (systemd) that started this process: sd_notify(3) and sd_listen_fds(3).

Without one nothing is sent and no sockets are found. Only the front process may use it: `VARIABLES` are kept from its
children, because gunicorn would act on them.
"""

import os
import select
import socket
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from app.runtime.telemetry.tolerated import warn_on_error

VARIABLES: Final = frozenset(
    {"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"}
)
_FIRST_DESCRIPTOR: Final = 3
_EXTENSION_SECONDS: Final = 60
_PROCESSED_SECONDS_MAX: Final = 5.0


def notify(*fields: str, descriptors: Sequence[int] = ()) -> None:
    """Send fields such as READY=1 in one message, with copies of `descriptors`. One that cannot be delivered is lost:
    the server must run anyway."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    with warn_on_error("systemd not notified", OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
        connection.connect("\0" + address[1:] if address.startswith("@") else address)
        message = "\n".join(fields).encode()
        if descriptors:
            socket.send_fds(connection, [message], descriptors)
        else:
            connection.send(message)


def show_status(text: str) -> None:
    """The status for `systemctl status`, in one line."""
    notify(f"STATUS={' '.join(text.split())}")


def extend_timeout(seconds: float) -> None:
    """The start or stop under way may take this long from now on, whatever the unit's time limit is."""
    notify(f"EXTEND_TIMEOUT_USEC={round(seconds * 1_000_000)}")


@contextmanager
def long_step(status: str) -> Iterator[None]:
    """Show `status`, and keep the time limit of the start from ending what is done meanwhile."""
    if "NOTIFY_SOCKET" not in os.environ:
        yield
        return
    done = threading.Event()

    def extend() -> None:
        extend_timeout(_EXTENSION_SECONDS)
        while not done.wait(_EXTENSION_SECONDS / 3):
            extend_timeout(_EXTENSION_SECONDS)

    show_status(status)
    extender = threading.Thread(target=extend, name="service manager", daemon=True)
    extender.start()
    try:
        yield
    finally:
        done.set()
        extender.join()


def watchdog_seconds(environ: Mapping[str, str]) -> float:
    """The longest time between two WATCHDOG=1 of this process; 0 if none are expected."""
    expected = environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
    microseconds = environ.get("WATCHDOG_USEC", "")
    return int(microseconds) / 1_000_000 if expected and microseconds.isdecimal() else 0.0


# --- sockets: from a .socket unit, or kept while the service restarts (FileDescriptorStoreMax=)


def passed_sockets(environ: Mapping[str, str]) -> list[tuple[str, socket.socket]]:
    """The sockets passed to this process, with their names. To be called once: they are the caller's to close."""
    count = environ.get("LISTEN_FDS", "")
    if environ.get("LISTEN_PID") != str(os.getpid()) or not count.isdecimal():
        return []
    names = environ.get("LISTEN_FDNAMES", "").split(":")
    names += [""] * (int(count) - len(names))
    return [(names[place], socket.socket(fileno=_FIRST_DESCRIPTOR + place)) for place in range(int(count))]


def keep_socket(name: str, listener: socket.socket) -> None:
    """Keep the socket open while the service restarts, so that clients wait instead of being refused."""
    notify("FDSTORE=1", f"FDNAME={name}", descriptors=[listener.fileno()])


def forget_socket(name: str) -> None:
    """Close the copies kept under this name. Returns when that is done, so that the address is free."""
    notify("FDSTOREREMOVE=1", f"FDNAME={name}")
    ours, theirs = os.pipe2(os.O_CLOEXEC)
    notify("BARRIER=1", descriptors=[theirs])
    os.close(theirs)
    poll = select.poll()
    poll.register(ours, 0)  # POLLHUP, once no other process has the other end
    poll.poll(_PROCESSED_SECONDS_MAX * 1_000)
    os.close(ours)
