"""The configuration of a member's MariaDB server, which is written again before every start."""

import shutil
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from pymysql.converters import escape_string

from app.core.database_members import ANY_DONOR, Donors
from app.core.health.database_space import ALONE_TABLE, MEMBER_DISK_TABLE, MEMBER_ZONE_VIEW
from app.core.limits import MEMBER_PORTS
from app.core.memory_budgets import galera_cache, redo_log
from app.core.sick_members import PEER_TABLE
from app.runtime.mounts import nearest_existing

ADMINISTRATOR: Final = "zapfs_supervisor"

_READ_WRITE: Final = "SELECT, INSERT, UPDATE, DELETE"
_MIGRATE: Final = f"{_READ_WRITE}, CREATE, ALTER, DROP, INDEX"
_PUBLISHED: Final = (MEMBER_DISK_TABLE, MEMBER_ZONE_VIEW, PEER_TABLE, ALONE_TABLE)
_UNSAFE_PROVIDER_OPTIONS: Final = frozenset(
    {
        *("pc.bootstrap", "pc.ignore_quorum", "pc.ignore_sb", "pc.npvo", "pc.weight", "evs.auto_evict"),  # the majority
        *("socket.ssl", "socket.dynamic", "base_host", "base_port", "base_dir", "gcache.dir", "gcache.name"),
    }
)
"""Keep their defaults, whatever the operator's file says."""


class MemberAddress(NamedTuple):
    """The network address of a database member.

    `host`: an IPv6 address has brackets. `port`: the first of MEMBER_PORTS.
    """

    host: str
    port: int

    @classmethod
    def of(cls, name: str) -> "MemberAddress":
        """Parse HOST:PORT."""
        host, _, port = name.rpartition(":")
        return cls(host, int(port))

    def at(self, offset: int) -> str:
        """HOST:PORT of one of the member's ports."""
        return f"{self.host}:{self.port + offset}"

    @property
    def supervisor(self) -> tuple[str, int]:
        """The socket address of the member's supervisor."""
        return self.host.strip("[]"), self.port + MEMBER_PORTS - 1


@dataclass(frozen=True, slots=True)
class MemberOptions:
    """The options from which a member's MariaDB configuration is generated.

    `name`, `members`: HOST:PORT. `bind`: the listen address, without a port. `extra`: another options file.
    """

    name: str
    members: tuple[str, ...]
    bind: str
    memory_bytes: int
    password: str = field(repr=False)
    migration_password: str = field(repr=False)
    extra: Path | None = None
    zone: str = ""
    provider: Mapping[str, str] = field(default_factory=dict)  # the wsrep_provider_options of `extra`
    secondary_password: str = field(default="", repr=False)  # also accepted instead of `password`
    requires_certificate: bool = False  # of the clients that connect over the network


@dataclass(frozen=True, slots=True)
class LocalAccess:
    """The files of a server, and the password of ADMINISTRATOR, who can connect only through `socket`."""

    root: Path
    data: Path
    socket: Path
    provider: Path
    password: str = field(repr=False)


def server_options(
    options: MemberOptions, local: LocalAccess, listen: str, cluster_name: str, donors: Donors = ANY_DONOR
) -> str:
    """The options file. The operator's file overrides the tuning, but nothing after it. Its options for Galera are
    merged with ours.

    `listen`: an IP address.
    """
    own, tls = MemberAddress.of(options.name), local.root / "tls"
    bind = MemberAddress(f"[{listen}]" if ":" in listen else listen, own.port)
    provider = {
        "gcache.size": galera_cache(options.memory_bytes, _room_for(local, "galera.cache")),
        **{name: value for name, value in options.provider.items() if name not in _UNSAFE_PROVIDER_OPTIONS},
        "pc.recovery": "false",  # Galera's own restart does not wait for the member with the latest writes
        "gmcast.listen_addr": f"ssl://{bind.at(1)}",
        "ist.recv_addr": own.at(2),
        "ist.recv_bind": bind.at(2),
        "socket.ssl_key": tls / "key.pem",
        "socket.ssl_cert": tls / "certificate.pem",
        "socket.ssl_ca": tls / "authority.pem",
    }
    tuning = {
        "innodb_buffer_pool_size": options.memory_bytes,
        "innodb_log_file_size": redo_log(options.memory_bytes, _room_for(local, "ib_logfile0")),
        "wsrep_sst_donor": _donor_list(options, donors),
        "max_connections": 4000,
        "max_allowed_packet": "64M",
        "wsrep_slave_threads": 4,
        "log_warnings": 1,  # gateways close connections without a QUIT
    }
    required = {
        **_server_files(local),
        "bind_address": listen,
        "port": own.port,
        "skip_name_resolve": "ON",
        "read_only": "ON",  # until the supervisor has made the member's copy durable
        "innodb_flush_log_at_trx_commit": 1,
        "innodb_autoinc_lock_mode": 2,
        "binlog_format": "ROW",
        **_replication(options, local, cluster_name),
        "wsrep_provider_options": ";".join(f"{name}={value}" for name, value in provider.items()),
    }
    family = ",pf=ip6" if ":" in listen else ""  # MariaDB's script adds it for an IPv6 address, but not for a host name
    transfer = {"ssl-mode": "VERIFY_CA", "encrypt": 3, "sockopt": f"{family},bind={bind.host}"}
    transfer |= {"tca": tls / "authority.pem", "tcert": tls / "certificate.pem", "tkey": tls / "key.pem"}
    include = f"!include {options.extra}\n" if options.extra else ""
    head = "# Written by `zapfs database serve` at every start. Put your own options into database_options.\n"
    return head + _group("mysqld", tuning) + include + _group("mysqld", required) + _group("sst", transfer)


def _donor_list(options: MemberOptions, donors: Donors) -> str:
    """A last comma allows other members too."""
    names = "".join(f"{_node_name(options, name)}," for name in donors.names)
    return names.removesuffix(",") if donors.is_exclusive else names


def _node_name(options: MemberOptions, name: str) -> str:
    return f"member-{options.members.index(name) + 1}"


def _room_for(local: LocalAccess, name: str) -> int:
    """For a file that is allocated at the start: allow 5 % of the disk, and a quarter of the space available to it."""
    disk = shutil.disk_usage(nearest_existing(local.data))
    present = sum(file.stat().st_size for file in local.data.glob(name))
    return min(disk.total // 20, (disk.free + present) // 4)


def client_options(local: LocalAccess) -> str:
    """The options file with which the `mariadb` client connects as the administrator."""
    return _group("client", {"user": ADMINISTRATOR, "password": local.password, "socket": local.socket})


def accounts_script(options: MemberOptions, local: LocalAccess) -> str:
    """Statements that the server runs at every start. They are not replicated, so each member has the passwords of its
    own settings."""
    statements = [
        "SET SESSION wsrep_on = OFF",
        f"CREATE OR REPLACE USER {ADMINISTRATOR}@localhost IDENTIFIED BY '{local.password}'",
        f"GRANT ALL ON *.* TO {ADMINISTRATOR}@localhost WITH GRANT OPTION",
        "CREATE DATABASE IF NOT EXISTS zapfs",
        f"CREATE DATABASE IF NOT EXISTS {MEMBER_DISK_TABLE.partition('.')[0]}",
        f"CREATE TABLE IF NOT EXISTS {MEMBER_DISK_TABLE} "
        "(id INT PRIMARY KEY, bytes_free BIGINT, bytes_total BIGINT, measured_s BIGINT) ENGINE = MEMORY",
        # Replacing a view calls chown, which is denied until a service of 0.5.0 is restarted with its new unit.
        f"DROP VIEW IF EXISTS {MEMBER_ZONE_VIEW}",
        f"CREATE OR REPLACE SQL SECURITY INVOKER VIEW {MEMBER_ZONE_VIEW} "  # a damaged one is not dropped
        f"AS SELECT '{escape_string(options.zone)}' AS name",
        f"CREATE OR REPLACE TABLE {PEER_TABLE} (name VARBINARY(300) PRIMARY KEY, is_poor BOOL, "
        "symptom VARBINARY(64), machine VARBINARY(64), link_symptom VARBINARY(64), measured_s BIGINT, "
        "copied_percent INT) ENGINE = MEMORY",
        f"CREATE OR REPLACE TABLE {ALONE_TABLE} (id INT PRIMARY KEY, since_s BIGINT) ENGINE = MEMORY",
    ]
    requirement = " REQUIRE X509" if options.requires_certificate else ""
    for user, (password, privileges) in _users(options).items():
        statements.append(f"CREATE OR REPLACE USER {user}@'%' IDENTIFIED BY '{escape_string(password)}'{requirement}")
        statements.append(f"GRANT {privileges} ON zapfs.* TO {user}@'%'")
        statements += (f"GRANT SELECT ON {table} TO {user}@'%'" for table in _PUBLISHED)
    if options.secondary_password:
        both = (escape_string(password) for password in (options.password, options.secondary_password))
        methods = " OR ".join(f"mysql_native_password USING PASSWORD('{password}')" for password in both)
        statements.append(f"ALTER USER zapfs@'%' IDENTIFIED VIA {methods}")
    return "".join(f"{statement};\n" for statement in statements)


def requirement_statement(options: MemberOptions) -> str:
    """Applies `options.requires_certificate` to a running server. Open connections are not affected."""
    accounts = ", ".join(f"{user}@'%'" for user in _users(options))
    return f"ALTER USER {accounts} REQUIRE {'X509' if options.requires_certificate else 'NONE'}"


def _users(options: MemberOptions) -> dict[str, tuple[str, str]]:
    """The password and the privileges of each."""
    if not options.migration_password:
        return {"zapfs": (options.password, _MIGRATE)}
    return {"zapfs": (options.password, _READ_WRITE), "zapfs_migrate": (options.migration_password, _MIGRATE)}


def _server_files(local: LocalAccess) -> dict[str, object]:
    return {
        "datadir": local.data,
        "socket": local.socket,
        "pid_file": local.root / "mariadbd.pid",
        "init_file": local.root / "accounts.sql",
        "ssl_ca": local.root / "tls" / "authority.pem",
        "ssl_cert": local.root / "tls" / "certificate.pem",
        "ssl_key": local.root / "tls" / "key.pem",
    }


def _replication(options: MemberOptions, local: LocalAccess, cluster_name: str) -> dict[str, object]:
    own = MemberAddress.of(options.name)
    return {
        "wsrep_on": "ON",
        "wsrep_provider": local.provider,
        # With this plugin of MariaDB 11, wsrep_provider_options is read-only, and no member can be evicted.
        "loose_plugin_wsrep_provider": "OFF",
        "wsrep_cluster_name": cluster_name,
        "wsrep_cluster_address": "gcomm://" + ",".join(MemberAddress.of(name).at(1) for name in options.members),
        "wsrep_node_name": _node_name(options, options.name),
        "wsrep_node_address": own.at(1),
        "wsrep_node_incoming_address": options.name,
        "wsrep_sst_method": "mariabackup",
        "wsrep_sst_receive_address": own.at(3),
        "wsrep_sst_auth": f"{ADMINISTRATOR}:{local.password}",
    }


def _group(name: str, values: dict[str, object]) -> str:
    return f"[{name}]\n" + "".join(f'{option} = "{value}"\n' for option, value in values.items())
