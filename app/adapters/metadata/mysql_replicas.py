"""Asks a MySQL or MariaDB server how many host failures its acknowledged transactions survive."""

from collections.abc import Mapping
from contextlib import suppress

import pymysql

from app.adapters.metadata import mysql

_STATUS = (
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_cluster_size', 'wsrep_cluster_status', "
    "'Rpl_semi_sync_master_status', 'Rpl_semi_sync_master_clients', "
    "'Rpl_semi_sync_source_status', 'Rpl_semi_sync_source_clients')"
)
_GROUP = "SELECT count(*) FROM performance_schema.replication_group_members WHERE member_state = 'ONLINE'"


def count_replicas(address: mysql.MysqlAddress) -> int:
    """See `replicas_of`. Members of Group Replication count only if the user may read them. Raises StoreError."""
    with mysql.cursor(address) as cursor:
        cursor.execute(_STATUS)
        status = {_text(name).lower(): _text(value) for name, value in cursor.fetchall()}
        members = 0
        with suppress(pymysql.MySQLError):  # no such table, or no privilege
            cursor.execute(_GROUP)
            members = int(cursor.fetchall()[0][0])
    return replicas_of(status, members)


def replicas_of(status: Mapping[str, str], group_members: int) -> int:
    """`status`: variables by lower-case name. Galera and Group Replication need a majority. Semi-synchronous
    replication waits for one replica. Asynchronous replicas may lack acknowledged writes, and do not count."""
    galera = int(status.get("wsrep_cluster_size", "0")) if status.get("wsrep_cluster_status") == "Primary" else 0
    is_semi_synchronous = any(
        status.get(f"rpl_semi_sync_{name}_status") == "ON" and status.get(f"rpl_semi_sync_{name}_clients", "0") != "0"
        for name in ("master", "source")
    )
    return max(int(is_semi_synchronous), (max(galera, group_members) - 1) // 2)


def _text(value: object) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)
