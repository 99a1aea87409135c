"""Gateways and supervisors on one real Galera cluster. Each test leaves three synced members."""

import configparser
import signal
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from time import monotonic
from unittest.mock import patch

import gevent
import gevent.event
import pymysql
import pytest

from app.adapters.galera.commit_probe import CommitProbe
from app.adapters.galera.configuration import LocalAccess
from app.adapters.galera.programs import provider_options
from app.adapters.metadata import mysql, mysql_connection, mysql_pool, mysql_writer
from app.adapters.metadata.mysql import MysqlStore, Pipeline, parse_mysql_url
from app.adapters.metadata.mysql_connection import connect_server
from app.adapters.metadata.mysql_errors import ReadOnlyServer, UnsupportedServer, is_read_only
from app.adapters.metadata.mysql_replicas import DatabaseObserver
from app.backup.stores.shard_snapshots import open_snapshot
from app.config.settings import Settings
from app.core.database_members import Data, Phase, Report, choose_donors
from app.core.errors import Missing, Unavailable
from app.operations.storage import stores
from tests.support.cluster.galera import PASSWORD, Galera, running_galera
from tests.support.database_observation import observe_database
from tests.support.metadata_values import BUCKET, bucket, inline
from tests.support.waiting import until, wait_until

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def galera(tmp_path_factory):
    with running_galera(tmp_path_factory.mktemp("galera")) as cluster:
        store = MysqlStore(cluster.url, 1)
        store.bucket_create(bucket())
        store.close()
        yield cluster


@pytest.fixture
def store(galera):
    opened = MysqlStore(galera.url, 4)
    yield opened
    opened.close()


def session_on(galera, number):
    return Pipeline(connect_server(parse_mysql_url(galera.url).servers[number]))


@pytest.mark.cluster
def test_members_are_synced_and_use_tls(galera):
    done = galera.command(0, "members")
    assert (done.returncode, done.stdout.count("synced")) == (0, 3), done.stdout
    ((options,),) = galera.sql(0, "SELECT @@wsrep_provider_options")
    assert "socket.ssl = YES" in options
    assert "openssl-listen" in (galera.root / "member-2.log").read_text() + (galera.root / "member-1.log").read_text()


@pytest.mark.cluster
def test_gateways_accept_only_members_that_have_the_cluster_secret(galera, tmp_path):
    settings = Settings(data_dir=tmp_path, metadata_url=galera.url, metadata_verify_members=True)
    stranger = replace(settings, cluster_secret=bytes(32))
    stores.open_metadata(replace(settings, cluster_secret=galera.secret)).close()
    stores.migrate_database(replace(stranger, cluster_secret_secondary=galera.secret))
    with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        connect_server(stores.database_address(stranger))


@pytest.mark.cluster
def test_gateways_see_the_free_space_of_each_member(galera):
    disks = observe_database(parse_mysql_url(galera.url)).disks
    assert [0 < disks[name].free < disks[name].total for name in galera.names] == [True] * 3


@pytest.mark.cluster
def test_the_writer_is_not_a_preferred_donor(galera):
    others = set(galera.names) - {galera.names[galera.writer()]}
    wait_until(
        lambda: set(choose_donors(Report("", (), Phase.WAITING), galera.reports()).names) == others,
        describe=galera.reports,
    )


@pytest.mark.cluster
def test_status_shows_the_members_the_writer_and_a_donor(galera):
    def observed():
        found = observe_database(parse_mysql_url(galera.url))
        assert (found.replication, found.replicas) == ("Galera", 0), "all members are on one host"
        return [(one.address, one.state, one.is_writer, one.lag) for one in found.members]

    writer = galera.writer()
    synced = [(name, "synced", number == writer, 0) for number, name in enumerate(galera.names)]
    wait_until(lambda: observed() == synced, describe=observed)
    other = (writer + 1) % 3
    galera.sql(other, "SET GLOBAL wsrep_desync = ON")
    try:
        wait_until(lambda: observed()[other][1] == "donor", describe=observed)
    finally:
        galera.sql(other, "SET GLOBAL wsrep_desync = OFF")
    galera.wait_synced()


@pytest.mark.cluster
def test_status_names_a_member_that_rejects_the_gateways_password(galera):
    other = (galera.writer() + 1) % 3
    change = "ALTER USER zapfs IDENTIFIED BY '{}'"
    galera.sql(other, "SET SESSION wsrep_on = OFF", change.format("another"))
    try:
        member = observe_database(parse_mysql_url(galera.url)).members[other]
    finally:
        galera.sql(other, "SET SESSION wsrep_on = OFF", change.format(PASSWORD))
    assert member.state == "unusable"
    assert "Access denied" in member.detail


def gateway_connections(galera, number):
    return {row[0] for row in galera.sql(number, "SELECT id FROM information_schema.processlist WHERE user = 'zapfs'")}


@pytest.mark.cluster
def test_observer_keeps_its_connections_and_still_notices_changes(galera):
    address = parse_mysql_url(galera.url)
    other = (galera.writer() + 1) % 3
    earlier = gateway_connections(galera, other)
    with closing(DatabaseObserver(monotonic)) as observer:
        observer.observe(address)
        (kept,) = gateway_connections(galera, other) - earlier
        assert observer.observe(address).members[other].state == "synced"
        assert gateway_connections(galera, other) - earlier == {kept}
        galera.sql(other, f"KILL CONNECTION {kept}")
        assert observer.observe(address).members[other].state == "synced"
        observer.observe(address)
        with patch.object(mysql_connection, "prepare_session") as prepare:
            assert observer.observe(address).members[other].state == "synced"
        assert not prepare.called
        galera.sql(other, "SET GLOBAL innodb_flush_log_at_trx_commit = 2")
        try:
            assert observer.observe(address).members[other].state == "unusable"
        finally:
            galera.sql(other, "SET GLOBAL innodb_flush_log_at_trx_commit = 1")


@pytest.mark.cluster
def test_pool_confirms_the_writer_on_its_connection_and_follows_a_new_one(galera, store, monkeypatch):
    monkeypatch.setattr(mysql_pool, "SQL_PRIMARY_SECONDS", 0)
    monkeypatch.setattr(mysql_pool, "SQL_IDLE_SECONDS_MAX", 600)
    query = "SELECT @@wsrep_node_incoming_address, connection_id()"

    def connection():
        return store._database.read(lambda db: db.execute(query).fetchone())

    writer, _ = first = connection()
    assert connection() == first
    following = (galera.names.index(writer) + 1) % 3
    galera.sql(following, f"UPDATE writer_fence SET writer = '{galera.names[following]}'")
    assert connection()[0] == galera.names[following]


@pytest.mark.cluster
def test_a_transaction_on_another_member_than_the_writer_is_refused(galera):
    session = session_on(galera, (galera.writer() + 1) % 3)
    session.begin()
    session.execute("INSERT INTO note (name, document) VALUES ('fenced', '')")
    with pytest.raises(pymysql.MySQLError) as refused:
        session.commit()
    mysql.drop_connection(session.connection)
    assert is_read_only(refused.value)
    assert not galera.sql(0, "SELECT 1 FROM note WHERE name = 'fenced'")


@pytest.mark.cluster
def test_a_lagging_member_responds_only_when_it_has_the_acknowledged_writes(galera):
    writer = galera.writer()
    lagging = (writer + 1) % 3
    session, blocker = session_on(galera, lagging), galera.connect(lagging)
    with closing(session.connection), blocker:
        blocker.cursor().execute("FLUSH TABLES WITH READ LOCK")  # it applies no writes from now on
        galera.sql(writer, "INSERT INTO note (name, document) VALUES ('acknowledged', '')")
        read = gevent.spawn(lambda: session.execute("SELECT 1 FROM note WHERE name = 'acknowledged'").fetchall())
        running = "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'SELECT 1 FROM note%'"
        until(lambda: read.ready() or blocker.cursor().execute(running))
        blocker.cursor().execute("UNLOCK TABLES")
        assert len(read.get()) == 1


@pytest.mark.cluster
def test_no_member_takes_over_from_a_healthy_writer(galera):
    for number, name in enumerate(galera.names):
        galera.sql(number, f"UPDATE writer_fence SET writer = '{name}'")
        assert [galera.writer() for _ in range(5)] == [number] * 5


@pytest.mark.cluster
def test_a_takeover_aborts_the_open_transactions_of_the_former_writer(galera, store):
    former = galera.writer()
    session = session_on(galera, former)
    session.begin()
    assert session.execute("INSERT INTO note (name, document) VALUES ('late', '')").rowcount == 1
    following = (former + 1) % 3
    galera.sql(following, f"UPDATE writer_fence SET writer = '{galera.names[following]}'")
    with pytest.raises(pymysql.MySQLError):
        session.commit()
    mysql.drop_connection(session.connection)
    assert store.commit(inline(b"after the takeover")).seq == 1
    assert galera.writer() == following


@pytest.mark.cluster
def test_a_writer_that_stays_in_the_cluster_but_is_read_only_is_replaced(galera, store):
    former = galera.writer()
    galera.sql(former, "SET GLOBAL read_only = ON")
    try:
        assert store.commit(inline(b"elsewhere")).seq == 1
        assert galera.writer() != former
    finally:
        galera.sql(former, "SET GLOBAL read_only = OFF")


@pytest.mark.cluster
def test_a_gateway_that_cannot_reach_the_writer_does_not_move_it_while_others_commit(galera, store, monkeypatch):
    def connect(server):
        if f"{server.host}:{server.port}" == galera.names[writer]:
            raise Unavailable(f"{server}: no route")
        return connect_server(server)

    writer = galera.writer()
    monkeypatch.setattr(mysql_writer, "SQL_TAKEOVER_SECONDS", 0.001)
    locator = mysql_writer.WriterLocator(parse_mysql_url(galera.url), connect)
    for number in range(3):
        store.commit(inline(f"by another gateway {number}".encode()))
        with pytest.raises(ReadOnlyServer, match="cannot be used"):
            locator.connect()
    assert galera.writer() == writer


def test_an_operators_options_for_galera_are_read_as_the_server_reads_them(tmp_path):
    (tmp_path / "more.cnf").write_text('[galera]\nloose-wsrep-provider-options = "gcache.size = 2G; gcs.fc_limit=99"\n')
    (tmp_path / "own.cnf").write_text(f"[mysqld]\nwsrep_provider_options = a=1\n!include {tmp_path}/more.cnf\n")
    assert provider_options(tmp_path / "own.cnf") == {"gcache.size": "2G", "gcs.fc_limit": "99"}


@pytest.mark.cluster
def test_an_unsafe_setting_is_rejected_by_name(galera):
    galera.sql(0, "SET GLOBAL wsrep_provider_options = 'pc.ignore_sb=true'")
    try:
        with pytest.raises(UnsupportedServer, match=r"pc\.ignore_sb must be false"):
            session_on(galera, 0)
    finally:
        galera.sql(0, "SET GLOBAL wsrep_provider_options = 'pc.ignore_sb=false'")


@pytest.mark.cluster
def test_the_locks_of_a_gateway_that_has_lost_power_are_released(galera, store):
    def hang(db):
        db.execute("SELECT 1 FROM bucket WHERE name = 'bucket' FOR UPDATE").fetchall()
        locked.set()
        gevent.sleep(600)

    locked = gevent.event.Event()
    dead = gevent.spawn(store._database.change, hang)
    try:
        assert locked.wait(60)
        assert store.commit(inline(b"not blocked")).seq == 1
    finally:
        dead.kill()


@pytest.mark.cluster
def test_the_commit_probe_waits_for_a_member_that_does_not_respond(galera):
    options = configparser.ConfigParser()
    options.read(galera.directory(0) / "client.cnf")
    password, path = (options["client"][name].strip('"') for name in ("password", "socket"))
    with closing(CommitProbe(LocalAccess(Path(), Path(), Path(path), Path(), password))) as probe:
        assert probe.wait_for_members() == 0

        def is_late() -> bool:
            began = monotonic()
            return probe.wait_for_members() is None or monotonic() > began + 2

        galera.signal(2, signal.SIGSTOP)
        try:
            wait_until(is_late, 4)
        finally:
            galera.signal(2, signal.SIGCONT)

        def is_whole() -> bool:
            """The others may have dropped the member, which still counts three until it learns of that."""
            is_settled = probe.wait_for_members() is not None
            sizes = {galera.sql(number, "SHOW STATUS LIKE 'wsrep_cluster_size'")[0][1] for number in range(3)}
            return is_settled and sizes == {"3"}

        wait_until(is_whole, 120, describe=galera.logs)
    galera.wait_synced()


@pytest.mark.cluster
def test_the_majority_regroups_without_a_silent_member_that_has_split_the_cluster(galera, store):
    def wait_for(number, name, value):
        wait_until(lambda: galera.sql(number, f"SHOW STATUS LIKE '{name}'")[0][1] == value, 120, describe=galera.logs)

    galera.processes[2].send_signal(signal.SIGSTOP)  # only the supervisor
    try:
        for number in range(3):
            galera.sql(number, "SET GLOBAL wsrep_provider_options = 'gmcast.isolate=1'")
        for number in (0, 1):
            wait_for(number, "wsrep_cluster_size", "1")
        for number in (0, 1):
            galera.sql(number, "SET GLOBAL wsrep_provider_options = 'gmcast.isolate=0'")
        wait_for(0, "wsrep_cluster_status", "Primary")
        wait_until(lambda: "excluded" in galera.command(0, "members").stdout, describe=galera.logs)
        assert store.commit(inline(b"regrouped")).seq == 1
    finally:
        galera.processes[2].send_signal(signal.SIGCONT)
    galera.wait_synced()


@pytest.mark.cluster
def test_a_lost_member_blocks_the_restart_until_an_operator_continues_without_it(galera, store):
    """One scenario, because every restart of a member takes long."""
    lost = galera.writer()
    first, second = (number for number in range(3) if number != lost)
    store.commit(inline(b"kept"))
    for number in (first, second):
        wait_until(lambda number=number: galera.sql(number, "SELECT 1 FROM obj_head WHERE `key` = 'kept'"))
        galera.processes[number].send_signal(signal.SIGTERM)
        assert galera.processes.pop(number).wait(120) == 0
    store.commit(inline(b"only on the lost member"))
    states = [member.state for member in observe_database(parse_mysql_url(galera.url)).members]
    assert (states[first], states[second]) == ("unreachable", "unreachable")
    assert "the database is running" in galera.command(lost, "continue-without", galera.names[first], "--yes").stderr
    galera.kill(lost)
    galera.start(first, second)

    def blocked():
        reports = galera.reports().values()
        return [report.phase for report in reports if "continue-without" in report.detail] == [Phase.WAITING] * 2

    wait_until(blocked, 120, describe=galera.logs, interval_s=0.5)
    assert "--yes" in galera.command(first, "continue-without", galera.names[lost]).stderr
    assert blocked()
    done = galera.command(first, "continue-without", galera.names[lost], "--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    galera.start(lost)
    galera.wait_synced()
    wait_until(lambda: galera.sql(lost, "SELECT 1 FROM obj_head WHERE `key` = 'kept'"))
    assert store.current(BUCKET, b"kept").key == b"kept"
    with pytest.raises(Missing):
        store.current(BUCKET, b"only on the lost member")
    assert not galera.sql(lost, "SELECT 1 FROM obj_head WHERE `key` LIKE 'only%'")
    (aside,) = (galera.directory(lost) / "set-aside").iterdir()
    assert b"only on the lost member" in b"".join(path.read_bytes() for path in aside.rglob("ib_logfile0"))
    assert not (galera.directory(first) / "set-aside").exists()


@pytest.mark.cluster
def test_a_wrong_option_is_not_mistaken_for_damaged_data(tmp_path):
    def reported(text):
        return wait_until(
            lambda: [one for one in alone.reports().values() if text(one)], 200, describe=alone.logs, interval_s=0.3
        )

    alone = Galera(tmp_path, 1)
    options, data = tmp_path / "extra.cnf", tmp_path / "single"
    options.write_text("[mysqld]\ninnodb_flush_method = typo\n")
    data.mkdir()
    (data / "ibdata1").write_bytes(b"not a tablespace" * 4096)
    with alone.config(0).open("a") as settings:
        settings.write(f'database_options = "{options}"\ndatabase_dir = "{data}"\n')
    alone.start(0)
    try:
        (report,) = reported(lambda one: "check database_options" in one.detail)
        assert report.phase is Phase.CHECKING
        options.write_text("")
        reported(lambda one: one.data is Data.DAMAGED)
    finally:
        alone.kill(0)
    assert (data / "ibdata1").read_bytes() == b"not a tablespace" * 4096


@pytest.mark.cluster
def test_reads_are_confirmed_only_by_the_server_process_that_served_them(galera, store):
    confirm_reads = store.begin_reads()
    confirm_reads()
    writer = galera.writer()
    galera.kill(writer)
    galera.start(writer)
    galera.wait_synced()
    with pytest.raises(Unavailable, match="restarted or changed its writer"):
        confirm_reads()
    store.begin_reads()()


@pytest.mark.cluster
def test_the_snapshot_of_a_backup_is_confirmed_after_other_commits(galera, store):
    with open_snapshot(parse_mysql_url(galera.url)) as snapshot:
        for number in range(20):
            store.note_put("during a backup", b"%d" % number)
        assert len(list(snapshot.lines(["bucket"]))) > 1
