"""ZapFS works on Vitess, within its default limits. `make vitess` runs this."""

import base64
import json
import os
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import gevent
import pytest
from botocore.exceptions import ClientError
from pymysql.cursors import SSCursor

from app.adapters.metadata import mysql
from app.adapters.metadata.mysql_connection import prepare_session
from app.adapters.metadata.mysql_dump import query
from app.adapters.metadata.mysql_errors import ShardedKeyspace
from app.adapters.metadata.mysql_results import run_statements
from app.cli.command import main
from app.core.errors import Unavailable
from app.core.partitions import shard_column
from app.ports.metadata import Completion
from migrations.run import require_current
from tests.support import shards, sql_server
from tests.support.database_observation import observe_database
from tests.support.metadata_values import BUCKET, bucket, new_id, upload, version
from tests.support.server import Server
from tests.support.server_fixtures import own_server as own_server
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


def test_a_connection_that_addresses_no_shard_of_a_sharded_keyspace_is_rejected() -> None:
    with pytest.raises(ShardedKeyspace, match="has 2 shards"):
        mysql.connect(mysql.parse_mysql_url(shards.shared_url()))


@pytest.mark.parametrize("suffix", [":-40", "@replica", "[40]"])
def test_a_url_that_names_a_shard_or_a_replica_is_rejected(suffix: str) -> None:
    with pytest.raises(Unavailable, match=r"without a shard or tablet type|no healthy tablet"):
        mysql.MysqlStore(shards.shared_url() + suffix, 1)


def test_the_shards_are_listed_while_other_sessions_set_their_variables() -> None:
    address = mysql.parse_mysql_url(sql_server.shared().url())

    def prepare_repeatedly() -> None:
        with closing(mysql.connect(address)) as connection:
            for _ in range(100):
                prepare_session(connection, address)

    def list_repeatedly() -> None:
        for _ in range(50):
            assert [shard.name for shard in mysql.list_shards(address)] == ["0"]

    gevent.joinall([gevent.spawn(work) for work in [prepare_repeatedly, list_repeatedly] * 4], raise_error=True)


def test_every_shard_is_migrated(monkeypatch, tmp_path: Path) -> None:
    vitess = sql_server.shared()
    vitess.cluster.add_keyspace("new", ("-80", "80-"))
    monkeypatch.setenv("ZAPFS_METADATA_URL", vitess.url("new"))
    assert main(["migrate", "--data-dir", str(tmp_path)]) == 0
    for shard in ("-80", "80-"):
        with mysql.cursor(mysql.parse_mysql_url(vitess.cluster.primary(shard, "new").url())) as cursor:
            require_current(cursor)


def test_10000_parts_are_completed_or_released_within_the_transaction_limit() -> None:
    url = shards.wiped_url()
    with closing(mysql.MysqlStore(url, 2)) as store:
        store.bucket_create(bucket())
        for chosen in (10_000, 1):
            store.upload_create(begun := upload())
            address = mysql.parse_mysql_url(url)
            with mysql.cursor(address.of_shard(mysql.list_shards(address)[1])) as cursor:
                rows = [(begun.upload_id, n, shard_column(BUCKET[0]), new_id(), 1, "e", 1) for n in range(1, 10_001)]
                columns = "upload_id, number, shard, ref_id, size, etag, modified_ms"
                cursor.executemany(f"INSERT INTO part ({columns}) VALUES (%s, %s, %s, %s, %s, %s, %s)", rows)
            parts = [replace(part, start=part.number - 1) for part in store.parts_scan(begun.upload_id, 0, chosen)]
            store.complete_upload(Completion(version(begun.key, begun.upload_id, chosen), parts))
            assert store.part_at(begun.upload_id, chosen - 1).number == chosen
        assert store.gc_counts().outbox == 1 + 9_999


def test_a_pipeline_addresses_its_partition_again_after_listing_the_shards() -> None:
    address = mysql.parse_mysql_url(shards.shared_url())
    shard = mysql.list_shards(address)[1]
    with closing(mysql.connect(address.of_shard(shard))) as connection:
        other_range = shard._replace(end=shard.end - 1)  # only then are the shards listed
        mysql.Pipeline(connection, other_range, shard.first).require_shard()
        next_operation = mysql.Pipeline(connection, shard, shard.first)
        assert next_operation.execute("SELECT DATABASE()").fetchone() == ("sharded[40]",)


def test_status_counts_no_replica_that_it_cannot_see() -> None:
    found = observe_database(mysql.parse_mysql_url(sql_server.shared().url()))
    assert ([member.state for member in found.members], found.replicas) == (["synced"], 0)


SLOW_READ = "SELECT document, SLEEP(3) FROM note WHERE name = 'changing'"


def read_pipelined(connection: mysql.Connection) -> bytes:
    pipeline = mysql.Pipeline(connection)
    pipeline.execute("SELECT count(*) FROM note")
    return pipeline.execute(SLOW_READ).fetchone()[0]


def read_union(connection: mysql.Connection) -> bytes:
    return mysql.Pipeline(connection).execute(f"{SLOW_READ} UNION ALL SELECT name, 0 FROM lease").fetchone()[0]


def read_by_cursor(connection: mysql.Connection) -> bytes:
    return query(connection.cursor(), SLOW_READ)[0][0]


def read_streaming(connection: mysql.Connection) -> bytes:
    connection.cursor().execute("SET workload = OLAP")
    return query(SSCursor(connection), SLOW_READ)[0][0]


def read_without_directive(connection: mysql.Connection) -> bytes:
    return run_statements(connection, SLOW_READ, [SLOW_READ])[0][0][0][0]


@pytest.mark.parametrize("read", [read_pipelined, read_union, read_by_cursor, read_streaming, read_without_directive])
def test_a_read_sees_a_write_that_an_identical_running_read_does_not(read: Callable[[mysql.Connection], bytes]) -> None:
    """The last case shows that this Vitess merges queries."""
    vitess = sql_server.shared()
    vitess.wipe()
    with (
        closing(vitess.connect()) as first,
        closing(vitess.connect()) as second,
        closing(vitess.connect("mysql")) as own,
    ):
        second.cursor().execute("INSERT INTO note (name, document) VALUES ('changing', 'old')")
        running = gevent.spawn(read, first)
        sleeping = "SELECT 1 FROM information_schema.processlist WHERE state = 'User sleep'"
        wait_until(lambda: query(own.cursor(), sleeping))
        second.cursor().execute("UPDATE note SET document = 'new' WHERE name = 'changing'")
        assert read(second) == (b"old" if read is read_without_directive else b"new")
        assert running.get() == b"old"


def test_objects_survive_an_s3_round_trip(own_server: Callable[..., Server], tmp_path: Path) -> None:
    sql_server.shared().wipe()
    settings = tmp_path / "zapfs.toml"
    settings.write_text(f'metadata_url = "{sql_server.shared().url()}"\n')
    server = own_server(workers=2, arguments=["--config", str(settings)])
    s3 = server.client()
    s3.create_bucket(Bucket="bucket")
    s3.put_bucket_versioning(Bucket="bucket", VersioningConfiguration={"Status": "Enabled"})
    objects = {"large": os.urandom(9_000_000), "small": b"\0small\xff", "small ": b"space", "ünï": b""}
    for key, body in objects.items():
        s3.put_object(Bucket="bucket", Key=key, Body=body)
    where = {"Bucket": "bucket", "Key": "üparts"}
    upload = s3.create_multipart_upload(**where)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**where, UploadId=upload, PartNumber=1, Body=b"part")["ETag"]}
    s3.complete_multipart_upload(**where, UploadId=upload, MultipartUpload={"Parts": [part]})
    objects["üparts"] = b"part"
    assert [one["Key"] for one in s3.list_objects_v2(Bucket="bucket")["Contents"]] == list(objects)
    assert {key: s3.get_object(Bucket="bucket", Key=key)["Body"].read() for key in objects} == objects
    with pytest.raises(ClientError, match="PreconditionFailed"):
        s3.put_object(Bucket="bucket", Key="small", Body=b"x", IfNoneMatch="*")
    s3.delete_object(Bucket="bucket", Key="small")
    assert len(s3.list_object_versions(Bucket="bucket")["DeleteMarkers"]) == 1
    checked = server.launch_raw(["fsck", "--config", str(settings), "--data-dir", str(server.data_dir)])
    assert checked.returncode == 0, checked.stderr


def test_a_table_above_the_row_limit_of_vitess_is_backed_up_and_restored(monkeypatch, capsys, tmp_path: Path) -> None:
    vitess = sql_server.shared()
    vitess.wipe()
    rows = [(number.to_bytes(4), b"\xff\0'") for number in range(12_000)]
    with mysql.cursor(mysql.parse_mysql_url(vitess.url())) as cursor:
        cursor.execute("INSERT INTO note (name, document) VALUES ('database', 'ab')")
        cursor.executemany("INSERT INTO chunk_ref (chunk_id, ref_id) VALUES (%s, %s)", rows)
    monkeypatch.setenv("ZAPFS_IAM_MASTER_KEY", base64.b64encode(bytes(32)).decode())
    monkeypatch.setenv("ZAPFS_DATABASE_BACKUP_TO", str(tmp_path / "backups"))
    for verb, database in (("backup", "zapfs"), ("restore", "restored")):
        monkeypatch.setenv("ZAPFS_METADATA_URL", vitess.url(database))
        code, output = main(["database", verb, "--json", "--data-dir", str(tmp_path / "data")]), capsys.readouterr()
        assert code == 0, output.err
    assert json.loads(output.out)["restored"]
    with mysql.cursor(mysql.parse_mysql_url(vitess.url("restored"))) as cursor:
        assert query(cursor, "SELECT count(*), max(ref_id) FROM chunk_ref") == [(12_000, b"\xff\0'")]
    with mysql.cursor(mysql.parse_mysql_url(vitess.url())) as cursor:
        cursor.execute("DELETE FROM chunk_ref LIMIT 6000")  # the limit applies to deletions too
    vitess.wipe()
