"""Gateways follow the primary of MySQL Group Replication. `make mysql` runs this."""

import signal
import uuid
from contextlib import ExitStack

import gevent
import pymysql
import pytest

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql import MysqlStore, parse_mysql_url
from app.adapters.metadata.mysql_errors import UnsupportedServer
from app.cli.serve.local_cluster import free_ports
from app.core.errors import OutcomeUnknown, Unavailable
from migrations.run import migrate_mysql
from tests.support import sql_server
from tests.support.database_observation import observe_database
from tests.support.metadata_values import BUCKET, bucket, inline
from tests.support.ports import own_ports
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]
ONLINE = "SELECT count(*) FROM performance_schema.replication_group_members WHERE member_state = 'ONLINE'"


def run(server, *statements):
    address = parse_mysql_url(server.url())
    with pymysql.connect(unix_socket=address.socket, user="root", password=address.password, autocommit=True) as link:
        cursor = link.cursor()
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchall()


def join(server):
    run(server, "START GROUP_REPLICATION USER = 'copier', PASSWORD = 'copier'")


@pytest.fixture(scope="module")
def group():
    """The servers, of which the first is the primary, and the part of a URL that lists them."""
    first, name = free_ports(own_ports(), set(), 3), uuid.uuid4()
    listed = ",".join(f"127.0.0.1:{first + number}" for number in range(3))
    with ExitStack() as stack:
        servers = []
        for port in range(first, first + 3):
            servers.append(server := sql_server.made())
            stack.callback(server.end)
            options = {
                "group-name": name,
                "start-on-boot": "OFF",
                "communication-stack": "MYSQL",
                "local-address": f"127.0.0.1:{port}",
                "group-seeds": listed,
                "member-expel-timeout": 0,
                "autorejoin-tries": 2016,
                "recovery-use-ssl": "ON",
                "ssl-mode": "REQUIRED",
            }
            server.start(
                *("--skip-networking=0", "--mysqlx=OFF", "--bind-address=127.0.0.1", "--report-host=127.0.0.1"),
                *(f"--port={port}", f"--server-id={port}", "--gtid-mode=ON", "--enforce-gtid-consistency=ON"),
                "--plugin-load-add=group_replication.so",
                *(f"--group-replication-{option}={value}" for option, value in options.items()),
            )
            run(
                server,
                "SET sql_log_bin = 0",
                "CREATE USER copier IDENTIFIED BY 'copier', gateway IDENTIFIED BY 'gateway', blind IDENTIFIED BY 'x'",
                "GRANT REPLICATION SLAVE, CONNECTION_ADMIN, BACKUP_ADMIN, GROUP_REPLICATION_STREAM ON *.* TO copier",
                "GRANT ALL ON zapfs.* TO gateway, blind",
                "GRANT SELECT ON performance_schema.replication_group_members TO gateway",
            )
        run(servers[0], "SET GLOBAL group_replication_bootstrap_group = ON")
        for server in servers:
            join(server)
            run(server, "SET GLOBAL group_replication_bootstrap_group = OFF")
        wait_until(lambda: run(servers[0], ONLINE) == ((3,),), 120)
        run(servers[0], "CREATE DATABASE zapfs")
        with mysql.cursor(parse_mysql_url(f"mysql://gateway:gateway@{listed}/zapfs")) as cursor:
            migrate_mysql(cursor)
        yield servers, listed


def test_error_names_privilege_needed_to_list_members(group):
    with pytest.raises(UnsupportedServer, match="SELECT on performance_schema"):
        MysqlStore(f"mysql://blind:x@{group[1]}/zapfs", 1)


def test_status_shows_the_members_the_primary_and_one_that_left(group):
    servers, listed = group
    address = parse_mysql_url(f"mysql://gateway:gateway@{listed}/zapfs")

    def observed():
        return [(one.address, one.state, one.is_writer) for one in observe_database(address).members]

    synced = [(name, "synced", number == 0) for number, name in enumerate(listed.split(","))]
    assert observed() == synced
    assert {one.lag for one in observe_database(address).members} == {None}
    run(servers[0], "GRANT SELECT ON performance_schema.replication_group_member_stats TO gateway")
    wait_until(lambda: {one.lag for one in observe_database(address).members} == {0}, 60)
    run(servers[2], "STOP GROUP_REPLICATION")
    assert [state for _, state, _ in observed()] == ["synced", "synced", "partitioned"]
    join(servers[2])
    wait_until(lambda: observed() == synced, 120, describe=observed, interval_s=0.5)


def test_writes_move_to_the_new_primary_and_the_former_one_serves_no_stale_read(group):
    servers, listed = group
    writing, idle = (MysqlStore(f"mysql://gateway:gateway@{listed}/zapfs", 4) for _ in range(2))
    pinned = MysqlStore(f"mysql://gateway:gateway@{listed.split(',')[0]}/zapfs", 1)
    writing.bucket_create(bucket())
    writing.commit(inline(b"k", b"old"))
    servers[0].signal(signal.SIGSTOP)

    def is_written():
        try:
            return writing.commit(inline(b"k", b"new"))
        except (OutcomeUnknown, Unavailable):
            return None

    wait_until(is_written, 120)
    servers[0].signal(signal.SIGCONT)
    with gevent.Timeout(120):
        assert idle.current_with_content(BUCKET, b"k")[1].inline == b"new"
        try:
            found = pinned.current_with_content(BUCKET, b"k")[1].inline
        except Unavailable:
            found = None
    assert found != b"old"
    for store in (writing, idle, pinned):
        store.close()
