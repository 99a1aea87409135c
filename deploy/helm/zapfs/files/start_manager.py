"""Starts the manager of a pod: `start_manager.py POD ADDRESS,...`, with the control addresses of all pods in order.

- A manager gets its name when its volume is new, and keeps it there. One that lost its volume comes back under another
  name, because the other managers refuse the old one, which may have voted. It then removes that name.
- A manager with a new volume joins a manager that runs. The first pod starts the cluster when every other pod has
  responded that its volume is new too. A pod that does not respond might know a cluster, so the first pod waits for it.

It needs nothing but Python.
"""

import os
import secrets
import socket
import sys
import threading
import time
from pathlib import Path

NEW = b"new\n"
"""What a pod with a new volume responds at its control address. A manager says nothing before its client does."""
RESPONSE_SECONDS = 2.0
PAUSE_SECONDS = 1.0


def main(pod: str, addresses: list[str]) -> dict[str, str]:
    """The settings with which this manager starts, as environment variables."""
    log = Path(os.environ["ZAPFS_RAFT_DIR"])
    volume = log.parent
    named = {"ZAPFS_NODE_ID": node_id(volume, pod)}
    first = volume / "first"  # this manager started the cluster, or was about to
    joining = log.with_name(log.name + ".joining")  # the program's own marker
    if not first.exists():
        if log.is_dir() and any(log.iterdir()) and not joining.exists():
            return named
        if manager := find_manager(addresses, int(pod.rpartition("-")[2])):
            return named | {"ZAPFS_JOIN_MANAGER": manager}
        write(first, "")
    return named | {"ZAPFS_BOOTSTRAP": "true"}


def node_id(volume: Path, pod: str) -> str:
    """The name on the volume, or a new one."""
    path = volume / "node-id"
    if not path.exists():
        write(path, f"{pod}-{secrets.token_hex(2)}")
    return path.read_text()


def find_manager(addresses: list[str], own: int) -> str:
    """The address of a manager that runs; "" if this one is to start the cluster. Waits as long as that is open."""
    host, _, port = os.environ["ZAPFS_GRPC_BIND"].rpartition(":")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    others = [address for number, address in enumerate(addresses) if number != own]
    said = ""
    with socket.create_server((host.strip("[]"), int(port)), family=family) as listener:
        threading.Thread(target=answer, args=(listener,), daemon=True).start()
        while True:
            states = {address: ask(address) for address in others}
            if "runs" in states.values():
                return next(address for address, state in states.items() if state == "runs")
            silent = [address for address, state in states.items() if state == "silent"]
            if own == 0 and not silent:
                return ""
            waiting = f"this manager is new and waits for {', '.join(silent) or addresses[0]}\n"
            if waiting != said:
                sys.stdout.write(waiting)
                sys.stdout.flush()
            said = waiting
            time.sleep(PAUSE_SECONDS)


def answer(listener: socket.socket) -> None:
    """Inform the other pods that this volume is new, until the listener is closed."""
    while True:
        try:
            connection, _ = listener.accept()
            with connection:
                connection.sendall(NEW)
        except OSError:
            if listener.fileno() < 0:
                return


def ask(address: str) -> str:
    """What a control address responds: "new", "runs" for a manager, "silent"."""
    host, _, port = address.rpartition(":")
    try:
        with socket.create_connection((host, int(port)), RESPONSE_SECONDS) as connection:
            try:
                return "new" if connection.recv(len(NEW)) == NEW else "silent"
            except TimeoutError:
                return "runs"
    except OSError:
        return "silent"


def write(path: Path, text: str) -> None:
    """Write a small file; it is whole and durable when this returns."""
    part = path.with_name(path.name + ".part")
    with part.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    part.replace(path)
    directory = os.open(path.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


if __name__ == "__main__":
    os.environ.update(main(sys.argv[1], sys.argv[2].split(",")))
    os.execvp("zapfs", ["zapfs", "manager"])  # noqa: S606, S607 -- the image's
