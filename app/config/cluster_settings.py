"""The settings of a cluster of several machines; a part of `Settings`."""

from dataclasses import dataclass
from pathlib import Path

from app.config import values as form
from app.config.declaration import (
    BOOLEAN,
    CLUSTER,
    CLUSTER_ROLES,
    DATABASE_MEMBER,
    FILE_HOST,
    GATEWAY,
    MANAGER,
    SERVER,
    setting,
)
from app.config.listener_settings import ListenerSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSettings(ListenerSettings):
    """A single server needs none of these."""

    node_id: str = setting(
        (CLUSTER, CLUSTER_ROLES),
        form.node_id,
        "",
        "name",
        "Name of this node in the cluster. Required, and cannot be changed later.",
    )
    cluster_secret: bytes = setting(
        (CLUSTER, (*CLUSTER_ROLES, DATABASE_MEMBER)),
        form.key32,
        b"",
        "BASE64",
        "32 random bytes with which the nodes of a cluster authenticate each other. Required, and must be the same on "
        "every node.",
        secret=True,
    )
    cluster_secret_secondary: bytes = setting(
        (CLUSTER, (*CLUSTER_ROLES, DATABASE_MEMBER)),
        form.optional_key32,
        b"",
        "BASE64",
        "A second cluster secret that this node accepts from other nodes but does not use itself. Set it only while "
        "you rotate cluster_secret.",
        secret=True,
    )
    database_secret: bytes = setting(
        (CLUSTER, (GATEWAY, DATABASE_MEMBER)),
        form.optional_key32,
        b"",
        "BASE64",
        "32 random bytes that replace cluster_secret in the certificates of database members, so that file hosts "
        "cannot join the database. Must be the same on all members and gateways. `zapfs node` generates it.",
        secret=True,
        rare=True,
    )
    database_secret_secondary: bytes = setting(
        (CLUSTER, (GATEWAY, DATABASE_MEMBER)),
        form.optional_key32,
        b"",
        "BASE64",
        "A second database_secret that is accepted but not used. `zapfs node rotate` sets it during a rotation.",
        secret=True,
        rare=True,
    )
    node_dir: Path | None = setting(
        (CLUSTER, (*CLUSTER_ROLES, DATABASE_MEMBER)),
        form.path,
        None,
        "PATH",
        "Directory of the `zapfs node` that runs this role. That command sets it.",
        rare=True,
    )
    node_tls: str = setting(
        (CLUSTER, (GATEWAY, FILE_HOST)),
        form.node_tls,
        "off",
        "off|prefer|require",
        "Mutual TLS for connections to file hosts. With prefer, this node uses TLS with every file host that supports "
        "it. With require (or true), it neither sends nor accepts plaintext. In a running cluster, set prefer on all "
        "nodes first.",
    )
    managers: tuple[str, ...] = setting(
        (CLUSTER, CLUSTER_ROLES),
        form.addresses,
        (),
        "HOST:PORT,...",
        "Control plane addresses of the managers. Required for gateways and file hosts. A new manager asks them "
        "whether a cluster exists.",
    )
    zone: str = setting(
        (CLUSTER, (*CLUSTER_ROLES, DATABASE_MEMBER)),
        form.zone,
        "default",
        "name",
        "Failure zone of this node, such as its rack. Data is spread over the zones of the file hosts. Other roles "
        "default to the zone of the file host at their address.",
    )
    replace_devices: bool = setting(
        (CLUSTER, (FILE_HOST,)),
        form.flag,
        False,
        BOOLEAN,
        "Let new devices of this file host replace those that it no longer has, unless data could be lost. The Helm "
        "chart enables it.",
        rare=True,
    )
    metadata_url: str = setting(
        (CLUSTER, (GATEWAY,)),
        form.metadata_url,
        "",
        "mysql://USER:PASSWORD@HOST:PORT/NAME",
        "MySQL or MariaDB database that all gateways share. For a replicated database, list all its servers, separated "
        "by commas. If unset, a single gateway uses SQLite.",
        secret=True,
    )
    metadata_verify_members: bool = setting(
        (CLUSTER, (GATEWAY,)),
        form.flag,
        False,
        BOOLEAN,
        "Require TLS to the database, with a certificate that was issued from cluster_secret. Use it with members "
        "that `zapfs database serve` runs.",
    )
    metadata_connections: int = setting(
        (CLUSTER, (GATEWAY,)),
        form.whole_number(1, 256),
        16,
        "connections",
        "Maximum number of concurrent database connections per worker, for each shard.",
        rare=True,
        shown_default="16; down to 8 with over 8 workers",
    )
    spread_buckets: str = setting(
        (CLUSTER, (GATEWAY,)),
        form.one_of("auto", "always", "never"),
        "auto",
        "auto|always|never",
        "Whether new buckets are spread over the partitions of the metadata. `auto` spreads them on a sharded Vitess "
        "keyspace, and `always` prepares for one. Data is deduplicated only within a partition.",
        rare=True,
    )
    metadata_replicas: int = setting(
        (CLUSTER, (GATEWAY,)),
        form.whole_number(0, 16),
        0,
        "hosts",
        "Number of database hosts that can fail without losing an acknowledged write, as reported in the status. 0 "
        "queries the database. Set it for a managed database whose replicas are not visible to clients.",
        rare=True,
    )
    bootstrap: bool = setting(
        (CLUSTER, (MANAGER,)),
        form.flag,
        False,
        BOOLEAN,
        "Bootstrap a new cluster with this manager. A manager that has a log continues as a member. One without a "
        "log refuses to start if an address in managers belongs to a cluster.",
    )
    join_manager: str = setting(
        (CLUSTER, (MANAGER,)),
        form.address,
        "",
        "HOST:PORT",
        "Control plane address of a running manager whose cluster this manager joins.",
        old="join",
    )
    raft_dir: Path = setting(
        (CLUSTER, (MANAGER,)), form.path, Path("data/raft"), "PATH", "Directory of the manager's log and snapshots."
    )
    node_out_after_s: int = setting(
        (CLUSTER, (SERVER, MANAGER)),
        form.whole_number(0, 604_800),
        900,
        "seconds",
        "Time after which an unreachable file host, or an unavailable disk of a server, is marked out and its data is "
        "rebuilt on the others, provided that this helps and leaves room for uploads. 0 disables this.",
        old="out_after_s",
    )
    raft_election_ms: int = setting(
        (CLUSTER, (MANAGER,)),
        form.whole_number(100, 10_000),
        300,
        "milliseconds",
        "Minimum time without a message from the leader before a manager starts an election. The actual timeout is up "
        "to twice as long.",
        rare=True,
    )
