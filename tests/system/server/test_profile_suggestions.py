"""The profile that a real server recommends is selected with the commands that it prints."""

import json
import re
import shlex
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.disk_server import fill, read, server_with
from tests.support.waiting import wait_until


@pytest.fixture
def devices(tmp_path):
    """Six directories on disks of their own: on a shared disk, no profile survives a failure."""
    with ExitStack() as stack:
        for name in "abcdef":
            (tmp_path / name).mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4g", name, tmp_path / name], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", tmp_path / name], check=True)
        yield [f"{name}/zapfs" for name in "abcdef"]


def test_printed_commands_select_the_recommended_profile_and_convert_objects(tmp_path, devices):
    with server_with(tmp_path, *devices) as server:

        def notices():
            return [one["code"] for one in json.loads(server.admin("status", "--json"))["health"]["conditions"]]

        def run(command):
            done = server.launch_raw(shlex.split(command)[1:])
            assert done.returncode == 0, done.stderr

        assert "Recommended: keep 4+2." in server.admin("cluster", "profiles")
        server.admin("cluster", "profile", "STANDARD", "3", "--compression", "zstd")
        bodies = fill(server, "old")
        wait_until(lambda: "more_space_possible" in notices())
        assert "% more with 4+2 than with 3 copies" in server.admin("status")
        wait_until(lambda: json.loads(server.admin("status", "--json"))["health"]["state"] == "healthy")
        assert "more_space_possible" in server.admin("check")

        plain, converting = re.findall(r"`(zapfs admin cluster profile .*?)`", server.admin("cluster", "profiles"))
        run(plain)
        rows = json.loads(server.admin("cluster", "profiles", "--json"))["profiles"]
        assert [(row["redundancy"], row["compression"]) for row in rows if row["in_force"]] == [("4+2", "zstd")]
        wait_until(lambda: "more_space_possible" not in notices())
        assert read(server, "old", bodies) == bodies

        run(f"{converting} --wait")
        (conversion,) = json.loads(server.admin("status", "--json"))["conversions"]
        assert (conversion["converted_bytes"] > 0, conversion["failed"]) == (True, 0)
        assert read(server, "old", bodies) == bodies
