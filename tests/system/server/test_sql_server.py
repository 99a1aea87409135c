"""A server whose metadata is in MariaDB or MySQL: the same for clients, also when the database goes and comes."""

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.bench.crew import Shot, measure
from tests.support import sql_server
from tests.support.server import Server
from tests.support.waiting import eventually


@pytest.fixture
def database() -> Iterator[sql_server.SqlServer]:
    made = sql_server.made()
    made.start()
    yield made
    made.end()


def test_a_server_keeps_its_metadata_in_mysql_or_mariadb(
    database: sql_server.SqlServer, own_server: Callable[..., Server], tmp_path: Path
) -> None:
    settings = tmp_path / "zapfs.toml"
    settings.write_text(f'metadata_url = "{database.url()}"\n')
    young = Server(tmp_path / "young", dev=True, arguments=["--config", str(settings)])
    connection = database.connect("mysql")
    connection.cursor().execute("CREATE DATABASE zapfs")
    connection.close()
    refused = young.launch_raw(["server", "--dev", "--config", str(settings), "--data-dir", str(tmp_path / "young")])
    assert refused.returncode != 0
    assert "run zapfs migrate" in refused.stderr
    assert len(refused.stderr.strip().splitlines()) == 1
    for _ in range(2):
        migrated = young.launch_raw(["migrate", "--config", str(settings)])
        assert (migrated.returncode, migrated.stderr) == (0, "")
    server = own_server(workers=2, arguments=["--config", str(settings)])
    s3 = server.client()
    s3.create_bucket(Bucket="bucket")
    s3.put_object(Bucket="bucket", Key="small", Body=b"small")
    large = bytes(range(256)) * 80_000
    s3.put_object(Bucket="bucket", Key="large", Body=large)
    assert [one["Key"] for one in s3.list_objects_v2(Bucket="bucket")["Contents"]] == ["large", "small"]
    assert s3.get_object(Bucket="bucket", Key="large")["Body"].read() == large
    with pytest.raises(ClientError, match="PreconditionFailed"):
        s3.put_object(Bucket="bucket", Key="small", Body=b"x", IfNoneMatch="*")
    database.kill()
    quick = server.client(config=Config(retries={"total_max_attempts": 1}))
    with pytest.raises(ClientError) as away:
        quick.get_object(Bucket="bucket", Key="small")
    assert away.value.response["ResponseMetadata"]["HTTPStatusCode"] == 503
    database.start()
    assert quick.get_object(Bucket="bucket", Key="small")["Body"].read() == b"small"
    quick.put_object(Bucket="bucket", Key="small", Body=b"again")
    checked = young.launch_raw(["fsck", "--config", str(settings), "--data-dir", str(server.data_dir)])
    assert checked.returncode == 0, checked.stderr
    assert "unreadable objects: 0, orphaned blobs: 0" in checked.stdout

    with closing(database.connect("mysql")) as connection:
        for statement in ("DROP DATABASE zapfs", "CREATE DATABASE zapfs"):
            connection.cursor().execute(statement)
    migrate = ["migrate", "--config", str(settings), "--data-dir", str(server.data_dir)]
    assert "--new-database" in young.launch_raw(migrate).stderr
    assert young.launch_raw([*migrate, "--new-database"]).returncode == 0
    assert eventually(lambda: "is empty" in server.admin_get("/ready")[1])
    with pytest.raises(ClientError, match="ServiceUnavailable"):
        quick.get_object(Bucket="bucket", Key="large")
    server.admin("cluster", "accept-database")
    assert eventually(lambda: "gc resume" in server.admin_get("/ready")[1])
    assert s3.list_buckets()["Buckets"] == []


def test_puts_of_32_connections_take_at_most_a_quarter_of_a_transaction_each(database, own_server) -> None:
    database.make()
    server = own_server(workers=1, environment={"ZAPFS_METADATA_URL": database.url()})
    assert server.raw().call("PUT", "/bucket").status == 200

    def transactions() -> int:
        with closing(database.connect()) as connection, connection.cursor() as cursor:
            cursor.execute("SHOW GLOBAL STATUS LIKE 'Com_begin'")
            return int(cursor.fetchone()[1])

    before, signer = transactions(), server.raw().signer
    puts = Shot(server.s3_port, "PUT", 32, 120.0, "/bucket/key", signer=signer, body_bytes=4096, names_each=[250] * 4)
    assert measure(puts, []).operations == 1000
    assert 0 < transactions() - before <= 250
