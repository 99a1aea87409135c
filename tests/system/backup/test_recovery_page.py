"""docs/reference/recovery.md does what it says: each scenario has its accident, then the lines of its `sh NAME` block
are run.

`systemctl` is played by the test, paths are moved below a temporary directory, and a line must exit with 0 unless its
comment says otherwise. The block for clusters is run by test_cluster_database.py. The file copy of a stopped server in
docs/reference/partial-backups.md is run here in the same way.
"""

import getpass
import json
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.support.disk_server import remove_in_use, wait_for_sweep_after_failure
from tests.support.live_files import remove_tree
from tests.support.preloaded import install_aws
from tests.support.server import Server, ServerFailed, temporary_directory
from tests.support.stopped_server import flip_text
from tests.support.waiting import eventually
from tests.system.recovery_page import SCENARIOS, blocks, run_line

BUCKET = "documents"


class Site:
    """A server with the paths of the page below `root`, and its acknowledged writes."""

    def __init__(self, root: Path, programs: Path, devices: list[Path]) -> None:
        self.root, self.programs, self.devices = root, programs, devices
        (root / "var/lib").mkdir(parents=True)
        (root / "disks/backup").mkdir(parents=True)
        self.data = root / "var/lib/zapfs"
        self.database = self.data / "metadata/zapfs.db"
        self.server = Server(self.data, workers=1, dev=True)
        self.use(devices)
        self.stored: dict[str, bytes] = {}

    def use(self, devices: list[Path]) -> None:
        self.server.environment = {"ZAPFS_DEVICES": ",".join(map(str, devices))} if devices else {}

    def put(self, key: str, size: int) -> None:
        self.stored[key] = key.encode().upper() + os.urandom(size)
        self.server.client().put_object(Bucket=BUCKET, Key=key, Body=self.stored[key], **self._encryption(key))

    @staticmethod
    def _encryption(key: str) -> dict[str, str]:
        return {"ServerSideEncryption": "AES256"} if key == "encrypted" else {}

    def run(self, *lines: str) -> str:
        """What the lines print."""
        printed = ""
        for line in lines:
            words = line.split()
            if words[0] == "systemctl":
                if words[1] != "start" and self.server.process is not None:
                    self.server.stop()
                if words[1] != "stop":
                    self.server.start()
                continue
            for path in ("/var/lib/zapfs", "/disks/backup"):
                line = line.replace(path, f"{self.root}{path}")
            line = line.replace("/disks/b/zapfs", str(self.devices[-1]) if self.devices else "")
            line = line.replace("--owner zapfs", f"--owner {getpass.getuser()}")
            printed += run_line(line, self.root, self.programs, self._variables())
        return printed

    def _variables(self) -> dict[str, str]:
        return {
            **self.server.environment,
            "ZAPFS_DATA_DIR": str(self.data),
            "ZAPFS_DEV": "true",
            "ZAPFS_ENDPOINT": self.server.console,
            "AWS_ENDPOINT_URL": self.server.endpoint,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": self.server.credentials.access_key,
            "AWS_SECRET_ACCESS_KEY": self.server.credentials.secret_key,
        }

    def refuses_to_start(self, reason: str) -> None:
        with pytest.raises(ServerFailed, match=reason):
            self.server.start()

    def recover(self, scenario: str) -> str:
        """Run a block; afterwards everything stored is readable, nothing else is listed, and nothing is paused."""
        printed = self.run(*SCENARIOS[scenario])
        client = self.server.client()
        keys = [each["Key"] for each in client.list_objects_v2(Bucket=BUCKET)["Contents"]]
        assert {key: client.get_object(Bucket=BUCKET, Key=key)["Body"].read() for key in keys} == self.stored
        assert eventually(lambda: "paused" not in self.server.admin_get("/ready")[1])
        return printed


@pytest.fixture(scope="module")
def programs() -> Iterator[Path]:
    with temporary_directory() as directory:
        install_aws(directory)
        yield directory


@pytest.fixture
def site(programs: Path) -> Iterator[Callable[..., Site]]:
    """Starts a server with a few objects. Its devices, if any, are on another file system than its data directory."""
    with temporary_directory() as root, tempfile.TemporaryDirectory(dir="/dev/shm") as second:
        made: list[Site] = []

        def start(devices: int = 0) -> Site:
            made.append(Site(root, programs, [Path(second, str(number)) for number in range(devices)]))
            made[0].server.start().client().create_bucket(Bucket=BUCKET)
            for key, size in (("report.pdf", 900), ("large", 300_000), ("encrypted", 100_000)):
                made[0].put(key, size)
            return made[0]

        try:
            yield start
        finally:
            for each in made:
                each.server.close()


def test_every_scenario_of_the_page_is_run_by_a_test():
    folder = Path(__file__).parents[1]
    tests = "".join(text for path in folder.rglob("test_*.py") if "SCENARIOS" in (text := path.read_text()))
    assert [name for name in SCENARIOS if f'recover("{name}")' not in tests and f'["{name}"]' not in tests] == []


def test_one_disk_recovers_from_a_deleted_and_from_an_older_database(site):
    one = site()
    one.run("zapfs checkpoint create")
    kept = dict(one.stored)
    one.put("after the checkpoint", 50_000)
    one.server.stop()
    one.database.unlink()
    one.refuses_to_start("zapfs checkpoint restore")
    one.stored = dict(kept)
    one.recover("lost")

    one.server.stop()
    older = one.database.read_bytes()
    one.server.start()
    one.put("after the copy", 50_000)
    one.server.stop()
    one.database.write_bytes(older)
    one.refuses_to_start("is older than the data")
    one.stored = kept
    assert "the server had reached" in one.recover("older")


def test_one_disk_recovers_deleted_objects_a_damaged_object_and_the_master_key(site):
    one = site()
    one.run("zapfs checkpoint create", f"aws s3 rm --recursive s3://{BUCKET}")
    one.recover("deleted")

    one.server.stop()
    (one.data / "secrets/master.key").rename(one.root / "master.key")
    one.refuses_to_start("master.key does not exist")
    one.recover("key")

    one.put("after the checkpoint", 900)
    one.server.stop()
    (one.data / "secrets/master.key").unlink()
    one.recover("checkpointed")

    one.server.stop()
    flip_text(one.database, b"REPORT.PDF")
    one.server.start()
    with pytest.raises(ClientError, match="ServiceUnavailable"):
        one.server.client(config=Config(retries={"total_max_attempts": 1})).get_object(Bucket=BUCKET, Key="report.pdf")
    (one.root / "report.pdf").write_bytes(one.stored["report.pdf"])
    assert "'report.pdf' in bucket documents, version null" in one.run(*SCENARIOS["object"])
    assert "paused" in one.server.admin_get("/ready")[1]
    one.recover("paused")


def test_a_running_server_with_one_disk_survives_the_deletion_of_its_database_files(site):
    one = site()
    remove_tree(one.database.parent)
    assert eventually(lambda: one.server.log_path.read_text().count("is ready") == 2, 60)
    one.put("afterwards", 900)
    one.recover("paused")


def test_several_disks_recover_from_damage_and_a_failed_disk(site):
    several = site(devices=2)
    several.database.write_bytes(b"")
    assert eventually(lambda: several.server.log_path.read_text().count("is ready") == 2, 60)
    several.put("after the damage", 900)
    several.data.rename(several.root / "lost")
    assert eventually(lambda: several.server.log_path.read_text().count("is ready") == 3, 60)
    several.put("after the failover", 900)
    assert eventually(lambda: "has failed over" in several.server.admin_get("/ready")[1])
    printed = several.recover("failover")
    assert "has failed over" not in printed
    assert f"database      {several.data}\n" in printed
    assert "(current)" in printed

    assert eventually(lambda: json.loads(several.run("zapfs admin status --json"))["redundancy"] == "full", 90)
    remove_in_use(several.devices[-1])
    several.devices[-1].mkdir()
    assert eventually(lambda: str(several.devices[-1]) in several.server.admin_get("/ready")[1], 30)
    wait_for_sweep_after_failure(several.server)
    several.recover("disk")
    assert eventually(lambda: json.loads(several.run("zapfs admin status --json"))["redundancy"] == "full", 90)


def test_scheduled_backup_restores_and_repairs_single_objects(site):
    one = site()
    one.server.environment["ZAPFS_SERVER_BACKUP_TO"] = str(one.root / "disks/backup/zapfs")
    one.run("systemctl restart zapfs-server")
    assert eventually(
        lambda: [job["state"] for job in json.loads(one.run("zapfs backup status --json"))["jobs"]][-1:] == ["done"]
    )
    one.recover("commands")
    one.recover("objects")
    one.run("aws s3 rb --force s3://documents-restored", "zapfs backup create")
    one.server.stop()
    one.database.write_bytes(one.database.read_bytes().replace(b"REPORT.PDF", b"REPORT.PDG"))
    one.server.start()
    one.run("zapfs fsck # exits with 1")
    one.run(*SCENARIOS["repair"])
    one.recover("paused")  # by the damage to the database file


def test_a_file_copy_of_a_stopped_server_restores_its_data_directory_and_devices(site):
    several = site(devices=2)
    settings = several.root / "etc/zapfs/server.toml"
    settings.parent.mkdir(parents=True)
    settings.write_text('region = "us-east-1"\n')
    paths = {
        "/etc/zapfs": settings.parent,
        "/srv/backup": several.root / "srv/backup",
        "/disks/*/zapfs": several.devices[0].parent / "*",
        "/disks/a/zapfs": several.devices[0],
    }

    def follow(name: str) -> None:
        text = "\n".join(blocks("partial-backups.md")[name]).replace("do\n", "do ").replace("\ndone", "; done")
        for documented, actual in paths.items():
            text = text.replace(documented, str(actual))
        several.run(*text.splitlines())

    follow("copy")
    copied = dict(several.stored)
    several.put("after the copy", 50_000)
    several.server.stop()
    # With the devices gone, the large objects can only come from their copy.
    for directory in (settings.parent, *several.devices):
        shutil.rmtree(directory)
    follow("restore")

    client = several.server.client()
    keys = [each["Key"] for each in client.list_objects_v2(Bucket=BUCKET)["Contents"]]
    assert {key: client.get_object(Bucket=BUCKET, Key=key)["Body"].read() for key in keys} == copied
    assert "isolated" not in several.server.admin_get("/ready")[1]
