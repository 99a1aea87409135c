"""What a machine of `zapfs node` has found out about itself and its connections, as a part of a heartbeat."""

from dataclasses import dataclass, field

from app.core.typed_json import OMITTED_IF_DEFAULT


@dataclass(frozen=True, slots=True)
class BlockedPorts:
    """Ports of another machine that cannot be reached."""

    machine: int  # its number in the roster
    ports: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class MachineCheck:
    """A machine that is in neither `reached` nor `blocked` is down, or has not been checked yet."""

    mariadb: str = ""  # the installed version; "" without MariaDB
    pending_restart: str = ""  # which software was replaced while the machine runs
    reached: tuple[int, ...] = ()  # the numbers of the machines on which it has reached all ports that it needs
    blocked: tuple[BlockedPorts, ...] = ()
    # The directories of its setting `devices` that the flag --devices omits. Since 0.7.0.
    hidden_devices: tuple[str, ...] = field(default=(), metadata=OMITTED_IF_DEFAULT)
