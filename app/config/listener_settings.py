"""The settings of directories, addresses and TLS; a part of `Settings`."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from app.config import values as form
from app.config.declaration import (
    ADDRESSES,
    ADMIN_ROLES,
    BOOLEAN,
    CLUSTER_ROLES,
    DATABASE_MEMBER,
    FILE_HOST,
    GATEWAY,
    MANAGER,
    ROLES,
    S3_ROLES,
    SERVER,
    TLS,
    WORKER_ROLES,
    setting,
)
from app.config.sign_in_settings import SignInSettings
from app.config.values import Bind
from app.core import limits
from app.runtime import processors

_TLS_LISTENERS: Final = ("s3", "admin", "operations")


@dataclass(frozen=True, slots=True, kw_only=True)
class ListenerSettings(SignInSettings):
    """Where a node stores its data, and where it listens."""

    # --- data and addresses
    data_dir: Path = setting(
        (ADDRESSES, ROLES), form.path, Path("data"), "PATH", "Directory in which this node stores its state."
    )
    devices: tuple[str, ...] = setting(
        (ADDRESSES, (SERVER, FILE_HOST)),
        form.paths,
        (),
        "PATH,...",
        "Directories in which objects are stored, one per disk. Required on a file host. A server with several "
        "devices survives the loss of a disk; see docs/reference/disks.md.",
        old="device",
    )
    index_dir: Path | None = setting(
        (ADDRESSES, (SERVER, FILE_HOST)),
        form.path,
        None,
        "PATH",
        "Existing directory on an SSD for the indexes of the devices. By default, each device stores its own index; "
        "see docs/reference/sizing.md.",
    )
    standby_dirs: tuple[str, ...] = setting(
        (ADDRESSES, (SERVER,)),
        form.paths,
        (),
        "PATH,...",
        "Existing directories, one per SSD, that are preferred to the devices for the standbys of the database. "
        "See docs/reference/disks.md.",
    )
    s3_bind: Bind = setting(
        (ADDRESSES, S3_ROLES),
        form.bind,
        Bind("127.0.0.1", 8082),
        "HOST:PORT",
        "Address of the S3 API. Use 0.0.0.0:8082 to accept connections from other machines.",
    )
    admin_bind: Bind = setting(
        (ADDRESSES, ADMIN_ROLES),
        form.bind,
        Bind("127.0.0.1", 8060),
        "HOST:PORT",
        "Address of the admin API, health checks and metrics. In a cluster, managers and gateways must reach it.",
    )
    public_s3_url: str = setting(
        (ADDRESSES, ADMIN_ROLES),
        form.origin_url,
        "",
        "http(s)://HOST:PORT",
        "Public URL of the S3 API, for links and client settings in the web console. Required behind a proxy or a "
        "mapped port. If unset, the console uses its own host with the S3 port, or a gateway in a cluster.",
    )
    public_console_url: str = setting(
        (ADDRESSES, ADMIN_ROLES),
        form.console_url,
        "",
        "http(s)://HOST:PORT[/PATH]",
        "Public URL of the web console behind a proxy. With a path, the console is served at PATH/console/. An OIDC "
        "provider redirects users to this URL after sign-in.",
        rare=True,
    )
    web_console: bool = setting(
        (ADDRESSES, (*ADMIN_ROLES, GATEWAY)),
        form.flag,
        True,
        BOOLEAN,
        "Serve the web console at admin_bind. A gateway serves the managers' console at ops_bind.",
        rare=True,
    )
    blob_bind: Bind = setting(
        (ADDRESSES, (FILE_HOST,)),
        form.bind,
        Bind("127.0.0.1", 8081),
        "HOST:PORT",
        "Address at which other nodes read and write the data of this file host.",
    )
    ops_bind: Bind = setting(
        (ADDRESSES, (GATEWAY, FILE_HOST)),
        form.bind,
        Bind("127.0.0.1", 8085),
        "HOST:PORT",
        "Address of health checks and metrics. On a gateway, it also serves the admin API and the web console.",
    )
    grpc_bind: Bind = setting(
        (ADDRESSES, (MANAGER,)),
        form.bind,
        Bind("127.0.0.1", 8050),
        "HOST:PORT",
        "Address of the control plane (gRPC), to which all other nodes connect.",
    )
    raft_bind: Bind = setting(
        (ADDRESSES, (MANAGER,)),
        form.bind,
        Bind("127.0.0.1", 8051),
        "HOST:PORT",
        "Address at which the managers replicate their log (Raft).",
    )
    advertise: str = setting(
        (ADDRESSES, (*CLUSTER_ROLES, DATABASE_MEMBER)),
        form.address,
        "",
        "HOST:PORT",
        "Address that other nodes use to reach this node. Required if it differs from the listen address.",
    )
    initialize: bool = setting(
        (ADDRESSES, (*ROLES, DATABASE_MEMBER)),
        form.flag,
        True,
        BOOLEAN,
        "Create a new node if its directory is empty. Set it to false after the first start in a container, so that "
        "a missing volume prevents the start.",
        rare=True,
    )
    workers: int = setting(
        (ADDRESSES, WORKER_ROLES),
        form.whole_number(1, limits.WORKERS_MAX),
        processors.machine_budget().cluster_workers,
        "processes",
        "Number of worker processes. More workers, up to one per CPU core, increase the rate of reads and large "
        "uploads. On gateways and file hosts they slow down small writes, because each worker syncs its own.",
        shown_default="one per CPU core and 256MiB of memory; at most 4 in a cluster",
    )
    dev: bool = setting(
        (ADDRESSES, ROLES),
        form.flag,
        False,
        BOOLEAN,
        "Use the public development credentials. The server can then listen only on loopback addresses.",
    )

    # --- TLS, see docs/reference/tls.md
    tls_certificates: tuple[str, ...] = setting(
        (TLS, ROLES),
        form.files,
        (),
        "PATH,...",
        "PEM files, each with a certificate and its chain. A client receives the certificate for the host name that "
        "it requests, or else the first one. If unset, connections are not encrypted. Changed files are reloaded "
        "without a restart.",
    )
    tls_keys: tuple[str, ...] = setting(
        (TLS, ROLES),
        form.files,
        (),
        "PATH,...",
        "PEM files with the private keys of tls_certificates, in the same order. Not required if every certificate "
        "file also contains its key.",
    )
    tls_listeners: tuple[str, ...] = setting(
        (TLS, ROLES),
        form.some_of(*_TLS_LISTENERS),
        _TLS_LISTENERS,
        "LISTENER,...",
        "Listeners that use TLS when certificates are configured: s3 (s3_bind), admin (admin_bind), operations "
        "(ops_bind).",
    )
    hsts_max_age_s: int = setting(
        (TLS, ROLES),
        form.whole_number(0, 63_072_000),
        0,
        "seconds",
        "Time for which browsers use only HTTPS for this host name (Strict-Transport-Security). 0 omits the header.",
        rare=True,
    )
