"""The URL of a MySQL or MariaDB database."""

import re
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import parse_qs, unquote, urlsplit

from app.core.partitions import Shard, parse_shards

PORT: Final = 3306
_URL: Final = re.compile(r"(mysql://[^/?#]*@)([^/?#@]*)(/.*)")
_MALFORMED: Final = "the database URL is not mysql://USER:PASSWORD@HOST:PORT/NAME"


@dataclass(frozen=True, slots=True)
class MysqlAddress:
    """A database and its user. Neither str() nor repr() shows the password.

    `host`, `port`: the first server. `others`: the other servers of a replicated database.
    `ca`: a PEM file of certificates, one of which must have signed the server's. "" does not verify the server.
    `authority`: replaces `ca` with the cluster's authorities as PEM. Their certificates have no host names.
    `identity`: the key and the certificate that this client presents, as PEM; "" for none.
    `shard`: the one shard of the database that is addressed, and `partition` its first; see `of_shard`.
    `shards`: the names of all shards, where
    they are databases of one server instead of Vitess's.
    """

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    database: str
    socket: str = ""
    ca: str = ""
    others: tuple[tuple[str, int], ...] = ()
    authority: str = field(default="", repr=False)
    shard: str = ""
    shards: tuple[str, ...] = ()
    partition: int = 0
    identity: str = field(default="", repr=False)

    def of_shard(self, shard: Shard) -> "MysqlAddress":
        """The address of one of this database's shards."""
        return replace(self, shard=shard.name, partition=shard.first)

    @property
    def keyspace(self) -> str:
        """The name of the database without a tablet type."""
        return self.database.removesuffix("@primary")

    @property
    def target(self) -> str:
        """The database that a connection selects."""
        if not self.shard:
            return self.database
        return f"{self.database}:{self.shard}" if self.shards else keyspace_target(self.keyspace, self.partition)

    @property
    def servers(self) -> tuple["MysqlAddress", ...]:
        """An address for each server."""
        listed = ((self.host, self.port), *self.others)
        return tuple(replace(self, host=host, port=port, others=()) for host, port in listed)

    @property
    def name(self) -> str:
        """Of the first server, as a URL has it."""
        return self.socket or (f"[{self.host}]" if ":" in self.host else self.host) + f":{self.port}"

    def __str__(self) -> str:
        servers = self.socket or ",".join(server.name for server in self.servers)
        return f"{servers}/{self.database}" + (f":{self.shard}" if self.shard else "")


def keyspace_target(keyspace: str, partition: int) -> str:
    """The name under which Vitess sends statements, unchanged, to whichever shard serves a partition at the time.

    The name of a shard must never be used instead: a shard that was replaced, or does not serve yet, accepts writes.
    """
    return f"{keyspace}[{partition:02x}]"


def parse_mysql_url(url: str) -> MysqlAddress:
    """Parse mysql://USER:PASSWORD@HOST:PORT[,HOST:PORT...]/NAME[?socket=PATH][&ca=PATH], with user, password and name
    percent-encoded. Tests add the parameter `shards`: see docs/internals/sharding.md.

    Raises ValueError. Its text quotes nothing of the URL, which contains a password.
    """
    match = _URL.fullmatch(url)
    try:
        # One server at a time, because urlsplit accepts only one IPv6 address.
        each = [urlsplit(f"{match[1]}{server}{match[3]}") for server in match[2].split(",")] if match else []
        servers = list(dict.fromkeys((parts.hostname or "", parts.port or PORT) for parts in each))
    except ValueError:
        raise ValueError(_MALFORMED) from None
    if not each or not all(host for host, _ in servers) or not each[0].username or not each[0].path.strip("/"):
        raise ValueError(_MALFORMED)
    parts = each[0]
    parameters = {name: values[-1] for name, values in parse_qs(parts.query, keep_blank_values=True).items()}
    shards = tuple(filter(None, parameters.pop("shards", "").split(",")))
    if shards:
        parse_shards(shards)
    if not parameters.keys() <= {"socket", "ca"} or "" in parameters.values():
        raise ValueError("the database URL may have only the parameters socket and ca, each with a path")
    user, password, database = map(unquote, (parts.username or "", parts.password or "", parts.path.strip("/")))
    socket, ca = parameters.get("socket", ""), parameters.get("ca", "")
    return MysqlAddress(*servers[0], user, password, database, socket, ca, tuple(servers[1:]), shards=shards)
