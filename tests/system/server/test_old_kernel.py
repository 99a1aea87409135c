"""A server works with only the system calls of Linux 4.4."""

import json
import os
import sys
import tempfile

from tests.support import old_kernel
from tests.support.server import ZAPFS, Server, temporary_directory


def test_a_server_keeps_a_standby_and_is_backed_up():
    objects = {"small": b"small", "medium": os.urandom(100_000), "large": os.urandom(9_000_000)}
    zapfs = [sys.executable, "-P", old_kernel.__file__, *ZAPFS]
    with temporary_directory() as home, tempfile.TemporaryDirectory(dir="/dev/shm", prefix="zapfs-second-") as second:
        server = Server(home / "data", 1, dev=True, arguments=["--devices", f"{second}/b,{second}/c"], zapfs=zapfs)
        with server:
            client = server.client()
            client.create_bucket(Bucket="bucket")
            for key, body in objects.items():
                client.put_object(Bucket="bucket", Key=key, Body=body)
            client.copy_object(Bucket="bucket", Key="copy", CopySource="bucket/large")
            status = json.loads(server.admin("status", "--json"))["metadata"]
            assert [standby["state"] for standby in status["standbys"]] == ["current"], status
            assert "standby dropped" not in server.log_path.read_text()
            backup = server.launch_raw(["backup", "create", str(home / "backup"), "--dev"], 120)
            assert backup.returncode == 0, backup.stderr
            server.kill()
        (home / "data").rename(home / "lost")
        with server:  # on the standby
            client = server.client()
            for key, body in (objects | {"copy": objects["large"]}).items():
                assert client.get_object(Bucket="bucket", Key=key)["Body"].read() == body
                assert client.get_object(Bucket="bucket", Key=key, Range="bytes=2-3")["Body"].read() == body[2:4]
