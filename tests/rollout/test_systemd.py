"""What the unit of `zapfs server` does when things go wrong, and the commands of docs/reference/server.md.

The tests build on each other in their order: each finds the server that the ones before it left.
"""

import json
import re
import subprocess
from collections.abc import Iterator
from typing import Final

import pytest

from tests.rollout import debian, packages
from tests.rollout.hosts import Run
from tests.rollout.manual import UNIT, Reader

OVERRIDES: Final = f"/run/systemd/system/{UNIT}.service.d"
pytestmark = pytest.mark.timeout(1800)


@pytest.fixture(scope="module")
def reader(run: Run, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Reader]:
    """After the installation."""
    [host] = run.boot(1, disks=1, disk_bytes=1 << 30, system=debian.FRESH_12)
    reader = Reader(run, host, tmp_path_factory.mktemp("desk"))
    reader.install()
    return reader


def test_server_responds_once_started_and_journal_has_no_secret(reader: Reader) -> None:
    secret = reader.client("echo $AWS_SECRET_ACCESS_KEY").strip()
    assert len(secret) == 40
    assert secret not in reader.host.ssh("journalctl --no-pager")
    reader.host.ssh(f"systemctl restart {UNIT} && curl --silent --fail http://127.0.0.1:8060/ready")
    assert reader.of_unit("StatusText") == "serving"


def test_the_units_are_valid_and_confine_their_services(reader: Reader) -> None:
    units = "/opt/zapfs/.venv/share/zapfs/systemd/*.service"
    assert reader.host.ssh(f"systemd-analyze verify {units} 2>&1") == ""
    reader.host.ssh(f"systemd-analyze security --offline=true --threshold=20 {units}")


def test_invalid_setting_is_reported_without_restart(reader: Reader) -> None:
    reader.host.ssh("echo 'nonsense = 1' >> /etc/zapfs/server.toml")
    assert "nonsense: no such setting" in reader.host.ssh(
        f"zapfs health --config /etc/zapfs/server.toml 2>&1; systemctl restart {UNIT} 2>&1; true"
    )
    assert (reader.of_unit("ActiveState"), reader.of_unit("ExecMainStatus")) == ("failed", "2")
    assert reader.journal().count("nonsense: no such setting") == 1
    reader.host.ssh(f"sed -i '$d' /etc/zapfs/server.toml && systemctl start {UNIT}")


LOAD: Final = """
import collections, json, sys, threading
import boto3, botocore.config, botocore.exceptions
def client():  # without repetitions, which would hide what fails
    timeouts = dict(connect_timeout=300, read_timeout=300)
    config = botocore.config.Config(retries={"total_max_attempts": 1}, **timeouts)
    return boto3.client("s3", endpoint_url=sys.argv[1], config=config)
stop, stored, failed = threading.Event(), [], collections.Counter()
def write(who):
    s3, number = client(), 0
    while not stop.is_set():
        number += 1
        try:
            s3.put_object(Bucket="first", Key=f"load/{who}/{number}", Body=b"%d" % number * 1000)
            stored.append((f"load/{who}/{number}", number))
        except botocore.exceptions.BotoCoreError as error:
            failed[type(error).__name__] += 1
threads = [threading.Thread(target=write, args=(who,)) for who in range(4)]
[thread.start() for thread in threads]
sys.stdin.read()
stop.set()
[thread.join() for thread in threads]
s3 = client()
lost = [key for key, number in stored if s3.get_object(Bucket="first", Key=key)["Body"].read() != b"%d" % number * 1000]
print(json.dumps({"stored": len(stored), "lost": lost, "failed": failed}))
"""


def test_no_connection_is_refused_while_the_server_restarts_or_is_killed(reader: Reader) -> None:
    (reader.desk / "load.py").write_text(LOAD)
    script = f". {reader.desk}/variables; exec python load.py http://{reader.host.address}:8082"
    command = [*reader.run.inside, "bash", "-c", script]
    with subprocess.Popen(
        command, cwd=reader.desk, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as load:
        reader.client("until aws --endpoint-url=http://$SERVER:8082 s3 ls s3://first/load/; do :; done")
        before = reader.of_unit("MainPID")
        reader.host.ssh(f"systemctl restart {UNIT}")
        reader.host.ssh(f"systemctl kill --kill-who=main --signal=KILL {UNIT}")
        reader.until("activating")
        reader.until("active")
        assert reader.of_unit("MainPID") != before
        out, errors = load.communicate("", timeout=600)
    assert load.returncode == 0, errors
    found = json.loads(out)
    assert found["stored"] > 0
    assert found["lost"] == []
    # Connections that were open end with the server; new ones wait.
    assert set(found["failed"]) <= {"ConnectionClosedError"}


@pytest.mark.parametrize("whom", ["$main", "$(pgrep --parent $main | head -n 1)"], ids=["front", "child"])
def test_hung_server_is_restarted(reader: Reader, whom: str) -> None:
    reader.host.ssh(
        f"mkdir -p {OVERRIDES} && printf '[Service]\\nWatchdogSec=20\\n' > {OVERRIDES}/watchdog.conf && "
        f"systemctl daemon-reload && systemctl restart {UNIT}"
    )
    before = reader.of_unit("MainPID")
    reader.host.ssh(f"main={before}; kill -STOP {whom}")
    reader.until("activating")
    reader.until("active")
    assert reader.of_unit("MainPID") != before
    reader.host.ssh(f"rm -r {OVERRIDES} && systemctl daemon-reload && systemctl restart {UNIT}")


def test_a_check_by_root_leaves_nothing_that_the_server_cannot_open(reader: Reader) -> None:
    reader.host.ssh(f"systemctl stop {UNIT} && zapfs fsck --config /etc/zapfs/server.toml && systemctl start {UNIT}")
    assert reader.host.ssh("find /var/lib/zapfs -not -user zapfs") == ""


def test_journal_shows_repair_command_after_start_as_root(reader: Reader) -> None:
    by_hand = "zapfs server --config /etc/zapfs/server.toml > /dev/null 2>&1 &"
    ready = "until zapfs health --config /etc/zapfs/server.toml 2> /dev/null; do sleep 0.2; done"
    reader.host.ssh(f"systemctl stop {UNIT}; {by_hand} {ready}; kill $!; wait; systemctl start {UNIT}", check=False)
    assert reader.of_unit("ExecMainStatus") == "2"
    [command] = re.findall(r"chown -R \d+:\d+ /var/lib/zapfs", reader.journal())
    reader.host.ssh(f"{command} && systemctl start {UNIT}")


def test_root_owned_key_files_are_used_and_hidden_from_other_users(reader: Reader) -> None:
    reader.host.ssh(
        "cd /etc/zapfs/credentials && umask 077 && echo AKIAOFTHEOPERATOR222 > root_access_key && "
        f"echo known-to-the-operator > root_secret_key && systemctl restart {UNIT}"
    )
    reader.client(
        "AWS_ACCESS_KEY_ID=AKIAOFTHEOPERATOR222 AWS_SECRET_ACCESS_KEY=known-to-the-operator\n"
        "aws --endpoint-url=http://$SERVER:8082 s3 ls s3://first/README.md"
    )
    seen = "journalctl --no-pager; cat /proc/[0-9]*/environ /proc/[0-9]*/cmdline; systemctl show zapfs-server"
    assert "known-to-the-operator" not in reader.host.ssh(f"{{ {seen}; }} | tr '\\0' '\\n'")


def test_the_server_is_back_after_a_power_cut(reader: Reader) -> None:
    reader.host.kill()
    reader.host.start()
    reader.run.wait([reader.host])
    reader.client("aws --endpoint-url=http://$SERVER:8082 s3 cp s3://first/README.md - | cmp - README.md")


def test_a_full_disk_is_waited_for(reader: Reader) -> None:
    [disk] = reader.host.disks
    reader.host.ssh(
        f"mkfs.ext4 -q -m 0 {disk} && mkdir -p /disks/a && mount {disk} /disks/a && "
        "install -d -o zapfs -g zapfs -m 700 /disks/a/zapfs && cp /etc/zapfs/server.toml /root/ && "
        "sed -i 's|^data_dir.*|data_dir = \"/disks/a/zapfs\"|' /etc/zapfs/server.toml && "
        f"(cat /dev/zero > /disks/a/full || true) 2>/dev/null && systemctl restart --no-block {UNIT}"
    )
    reader.host.ssh(f"timeout 300 sh -c 'until journalctl --unit {UNIT} | grep \"No space left\"; do sleep 0.2; done'")
    reader.host.ssh("rm /disks/a/full")
    reader.until("active")
    reader.host.ssh(f"cp /root/server.toml /etc/zapfs/ && systemctl restart {UNIT} && umount /disks/a")


def test_the_rest_of_the_page_works_as_it_stands(reader: Reader) -> None:
    reader.step("certificate")
    reader.step("https")
    reader.host.ssh(f"systemctl restart {UNIT}")
    reader.trust_certificate()
    reader.follow("Settings and secrets")
    reader.follow("Logs")
    reader.follow("Back up", last=1)
    reader.client("aws --endpoint-url=https://$SERVER s3 rm s3://first/README.md")
    reader.follow("Back up", first=1)
    reader.client("aws --endpoint-url=https://$SERVER s3 ls s3://first/README.md")
    reader.host.ssh("rm zapfs_*.deb")
    packages.copy(reader.host, packages.with_version("90.1"))
    reader.follow("Upgrade")
    assert reader.of_unit("StatusText") == "serving"
    reader.follow("Remove")
    assert (
        reader.host.ssh(
            "find / -xdev -name '*zapfs*' -not -path '/proc/*' -not -path '/srv/backup/*' -not -name '*.deb'"
        )
        == ""
    )
