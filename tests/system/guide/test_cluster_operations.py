"""The guide's chapters about health, backups and recovery do in a cluster of `zapfs node` what they say."""

import os
import re
import tomllib
import urllib.request

import pytest

from tests.support.cluster.node_machines import node_machines
from tests.support.guide.chapters import GUIDE, Chapter
from tests.support.guide.installations import NodeTerminal, settings_blocks
from tests.support.server import Server

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(1800)]

CAT = os.urandom(120_000)
SHOWN_DESTINATION = "/disks/backup/zapfs"  # the guide shows the output for a directory


def scrape(shell: NodeTerminal) -> None:
    Chapter("health.md").run("token-cluster", shell)
    token = tomllib.loads(shell.path("/etc/zapfs/metrics.toml").read_text())["metrics_token"]
    ports = re.findall(r'"10\.0\.0\.1:(\d+)"', (GUIDE / "health.md").read_text())
    assert len(ports) == 3
    for port in ports:
        url = f"http://{shell.machine.address}:{port}/metrics"
        with urllib.request.urlopen(urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})) as page:
            assert b"zapfs_ready{" in page.read()


def back_up(shell: NodeTerminal, destination: Server) -> None:
    chapter = Chapter("backup.md")
    chapter.run("secret", shell)
    shell.path("/etc/zapfs/backup-secret").write_text(f"{destination.credentials.secret_key}\n")
    shell.replacements["AKIAEXAMPLE"] = destination.credentials.access_key
    shell.path("/etc/zapfs/backup.toml").write_text(shell.translate(settings_blocks("backup.md")[1]))
    chapter.run("schedule-cluster", shell)
    shell.await_jobs("backup", "drill")
    shell.replacements = {SHOWN_DESTINATION: f"{destination.endpoint}/backups/zapfs"} | shell.replacements
    for name in ("status", "create", "recovery-file", "drill", "verify", "find"):
        chapter.run(name, shell)
    shell("aws s3 rm s3://photos/2026/cat.jpg")
    for name in ("restore-object", "restore-file"):
        chapter.run(name, shell)
    assert shell.path("cat.jpg").read_bytes() == CAT


def test_cluster_is_backed_up_to_a_bucket_and_restored_into_a_new_one(tmp_path):
    with Server(tmp_path / "destination", workers=1, dev=True) as destination, node_machines(tmp_path) as machine:
        destination.client().create_bucket(Bucket="backups")
        old = NodeTerminal(machine("a", 11))
        old.replacements["https://backup.example.com"] = destination.endpoint
        old.machine.s3(*old.keys).create_bucket(Bucket="photos")
        old.machine.s3(*old.keys).put_object(Bucket="photos", Key="2026/cat.jpg", Body=CAT)
        scrape(old)
        back_up(old, destination)
        old.machine.kill()

        new, chapter = NodeTerminal(machine("b", 12)), Chapter("recover.md")
        new.replacements[SHOWN_DESTINATION] = f"{destination.endpoint}/backups/zapfs"
        old.path("recovery.toml").rename(new.path("recovery.toml"))
        assert chapter.steps["settings"].script.strip() in chapter.run("restore-cluster", new)
        for name in ("fsck", "promote", "settings"):
            chapter.run(name, new)
        new.await_jobs("backup")
        chapter.run("update-file", new)
        new.await_verdict("healthy")
        chapter.run("finish", new)
        assert new.machine.s3(*old.keys).get_object(Bucket="photos", Key="2026/cat.jpg")["Body"].read() == CAT
