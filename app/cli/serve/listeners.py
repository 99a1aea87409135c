"""The listening sockets of a role, which the front process opens before anything else starts.

Under systemd they outlive it: connections made while the service restarts wait for the next start.
"""

import socket
from collections.abc import Mapping
from typing import Any

from app.config.values import Bind
from app.operations.node.data_dir import CannotStart, InvalidSetting
from app.runtime import service_manager

Address = tuple[str, int]
_FLAGS = {
    "S3": "--s3-bind",
    "admin": "--admin-bind",
    "blobs": "--blob-bind",
    "operations": "--ops-bind",
    "control": "--grpc-bind",
    "Raft": "--raft-bind",
    "probe": "--database-probe-bind",
}
_IP = (socket.AF_INET, socket.AF_INET6)


def forget_flags() -> None:
    """For the roles of `zapfs node`, whose errors must not name options that it lacks."""
    _FLAGS.update(dict.fromkeys(_FLAGS, ""))


def open_listeners(binds: Mapping[str, Bind], backlog: int, passed: Mapping[str, str]) -> list[socket.socket]:
    """A listening socket for each address, in their order. `binds`: by a key of _FLAGS. `passed`: the environment in
    which systemd names the sockets that it passes on; one with the same address is used. Raises CannotStart."""
    resolved = {what: _resolve(bind, what) for what, bind in binds.items()}
    found: dict[str, socket.socket] = {}
    for name, listener in service_manager.passed_sockets(passed):
        what = next((each for each in binds if each not in found and _listens_at(listener, resolved[each])), None)
        if what is not None:
            listener.listen(backlog)
            found[what] = listener
            continue
        address = Bind(*listener.getsockname()[:2]) if listener.family in _IP else listener.getsockname()
        listener.close()
        if name not in _FLAGS:
            wanted = " or ".join(map(str, binds.values()))
            raise InvalidSetting(f"systemd passed a socket for {address}, but ListenStream= must be {wanted}")
        service_manager.forget_socket(name)  # kept by an earlier start with other settings
    for what, bind in binds.items():
        if what not in found:
            found[what] = listen(bind, backlog, what)
            service_manager.keep_socket(what, found[what])
    return [found[what] for what in binds]


def listen(bind: Bind, backlog: int, what: str) -> socket.socket:
    """Open a listening socket before the workers start, so that a port in use is reported here. `what`: a key of
    _FLAGS. Raises CannotStart."""
    family, address = _resolve(bind, what)
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.bind(address)
        listener.listen(backlog)
    except OSError as error:
        listener.close()
        raise _unusable(bind, what, error) from error
    return listener


def local_address(listener: socket.socket) -> tuple[str, int]:
    """The address of a listener for clients on this machine."""
    host, port = listener.getsockname()[:2]
    return Bind(host, port).local_host, port


def _resolve(bind: Bind, what: str) -> tuple[socket.AddressFamily, Any]:
    try:
        family, _, _, _, address = socket.getaddrinfo(bind.host, bind.port, type=socket.SOCK_STREAM)[0]
    except OSError as error:
        raise _unusable(bind, what, error) from error
    return family, address


def _unusable(bind: Bind, what: str, error: OSError) -> CannotStart:
    advice = (
        f"choose another with {_FLAGS[what]}"
        if _FLAGS[what]
        else f"see `ip address` and `ss -ltnp sport = :{bind.port}`"
    )
    return CannotStart(f"{what} address {bind} cannot be used: {error.strerror}; {advice}")


def _listens_at(listener: socket.socket, resolved: tuple[socket.AddressFamily, Any]) -> bool:
    return listener.type == socket.SOCK_STREAM and (listener.family, listener.getsockname()) == resolved
