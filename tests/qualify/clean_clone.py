"""Runs `make run` and `make test` in a clean clone, with conda-forge's build of a Python version, without root, and
with a login shell's limit of open files.

python -m tests.qualify.clean_clone 3.14
"""

import os
import pwd
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import botocore.exceptions

from tests.support.fetched import fetch_from_conda_forge
from tests.support.ports import free_port
from tests.support.server import DEVELOPMENT, ROOT, STOP_SECONDS_MAX, clean_environment, sdk_client
from tests.support.waiting import wait_until

_INSTALL_SECONDS_MAX = 900


def check_run(make: Callable[..., subprocess.Popen], endpoint: str) -> None:
    keys = {"aws_access_key_id": DEVELOPMENT.access_key, "aws_secret_access_key": DEVELOPMENT.secret_key}
    s3 = sdk_client("s3", endpoint_url=endpoint, region_name="us-east-1", **keys)

    def responds() -> bool:
        assert server.poll() is None, "`make run` has ended"
        try:
            return s3.list_buckets()["Buckets"] == []
        except botocore.exceptions.ConnectionError:
            return False

    with make("run") as server:
        try:
            wait_until(responds, _INSTALL_SECONDS_MAX)
            s3.create_bucket(Bucket="first")
            s3.put_object(Bucket="first", Key="key", Body=b"data")
            assert s3.get_object(Bucket="first", Key="key")["Body"].read() == b"data"
        finally:
            server.terminate()
            server.wait(STOP_SECONDS_MAX)


def main(version: str) -> int:
    with tempfile.TemporaryDirectory(prefix="zapfs-clone-") as home:
        clone = Path(home, "zapfs")
        subprocess.run(["git", "clone", "--quiet", "--no-hardlinks", ROOT, clone], check=True)
        python = Path(home, "python")  # a copy, because the user may be unable to read root's cache
        shutil.copytree(fetch_from_conda_forge(f"python ={version}"), python, symlinks=True)
        identity = {}
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            identity = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
            subprocess.run(["chown", "--recursive", "--no-dereference", f"{user.pw_name}:", home], check=True)
        environment = clean_environment(HOME=home, PATH=os.defpath, PYTHONPATH="", PYTHON=f"{python}/bin/python")

        def make(target: str, **settings: str) -> subprocess.Popen:
            command = ["sh", "-c", f"ulimit -Sn 1024 && exec make {target}"]
            return subprocess.Popen(command, cwd=clone, env=environment | settings, **identity)

        address = f"127.0.0.1:{free_port()}"
        on_free_ports = partial(make, ZAPFS_S3_BIND=address, ZAPFS_ADMIN_BIND=f"127.0.0.1:{free_port()}")
        check_run(on_free_ports, f"http://{address}")
        return make("test").wait()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
