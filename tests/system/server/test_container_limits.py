"""A server with few open files, a small address space, and group permissions on its volume."""

import hashlib
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

from tests.released.stores import RELEASES, recorded, unpack
from tests.support.server import ZAPFS, Server


def limited(soft, hard):
    return ("sh", "-c", f'ulimit -S -n {soft} && ulimit -H -n {hard} && exec "$@"', "sh", *ZAPFS)


def read_beside_idle_connections(server, count):
    server.client().create_bucket(Bucket="bucket")
    server.client().put_object(Bucket="bucket", Key="k", Body=bytes(100_000))
    with ExitStack() as idle:
        for _ in range(count):
            connection = idle.enter_context(socket.create_connection(("127.0.0.1", server.s3_port), 20))
            connection.sendall(b"HEAD / HTTP/1.1\r\nHost: h\r\n\r\n")
            assert connection.recv(4096).startswith(b"HTTP/1.1 ")
        assert server.client().get_object(Bucket="bucket", Key="k")["Body"].read() == bytes(100_000)
    assert "Too many open files" not in server.log_path.read_text()


def test_the_soft_limit_is_raised_and_a_volume_with_group_permissions_opens(tmp_path):
    with Server(tmp_path / "data", workers=1, dev=True, zapfs=limited(256, 2048)) as server:
        for pid in server.permanent_pids():
            (line,) = (line for line in Path(f"/proc/{pid}/limits").read_text().splitlines() if "open files" in line)
            assert line.split()[3:5] == ["2048", "2048"]
        read_beside_idle_connections(server, 300)
        server.stop()
        subprocess.run(["chmod", "-R", "g+rw", server.data_dir], check=True)
        assert server.start().client().head_object(Bucket="bucket", Key="k")["ContentLength"] == 100_000
        assert next(server.data_dir.rglob("master.key")).stat().st_mode & 0o077 == 0


def test_connections_are_fitted_to_a_low_hard_limit(tmp_path):
    with Server(tmp_path / "data", workers=1, dev=True, zapfs=limited(256, 256)) as server:
        read_beside_idle_connections(server, 300)
        assert "hard limit of 256 open files" in server.log_path.read_text()


def test_disks_of_a_larger_machine_open_with_39_bit_addresses(tmp_path):
    release = next(release for release in RELEASES if release.name == "da679f99")
    unpack(release / "disks.tar.xz", tmp_path)
    devices = ["--devices", ",".join(map(str, sorted(tmp_path.glob("disks/disk?"))))]
    zapfs = ("sh", "-c", f'ulimit -v {(1 << 39) // 1024} && exec "$@"', "sh", *ZAPFS)
    with Server(tmp_path / "disks/data", workers=1, dev=True, arguments=devices, zapfs=zapfs) as server:
        expected = recorded(release, "disks-expected.json")["objects"]["plain/multi"]
        body = server.client().get_object(Bucket="plain", Key="multi")["Body"].read()
        assert hashlib.sha256(body).hexdigest() == expected
        read_beside_idle_connections(server, 0)
        server.stop()
    assert "rebuilt" not in server.log_path.read_text()
