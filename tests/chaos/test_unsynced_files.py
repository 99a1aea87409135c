"""After a power failure, a file that was not synced can be empty, cut off or zeroed. None of them prevents a start.

Every file counts as unsynced unless it is listed here, so that a new one is tested too.
"""

import os
import re
import uuid
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.cluster.node_machines import SECONDS_MAX, node_machines
from tests.support.disk_server import fill, read, server_with
from tests.support.waiting import wait_until

_OF_DEVICES = r"device\.json|state|journal|segments/\w+\.seg|index/(data\.mdb|recent\.mdb|recent\.spare)"
_OF_SERVERS = (
    r"zapfs\.json|devices\.json|position|server\.json(\.spare)?|metadata/(zapfs\.db(-wal)?|\w+\.log)|scrub|moved"
    r"|cluster/(state(\.journal|\.previous)?|database\.json)|secrets/[\w.-]+|checkpoints/.+|redundancy\.json"
)
_OF_NODES = (
    r"node/(node\.json|roster\.json|master\.key|join-tokens|\w+\.toml|database-[\w-]+)|known-gateways\.json"
    r"|raft/(journal|snapshot|vote|incarnation)|database/(accounts\.sql|\w+\.cnf|tls/.+|mysql/.+)"
)
_SYNCED = re.compile(rf"(.*/)?({_OF_DEVICES}|{_OF_SERVERS}|{_OF_NODES})")
_DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "emptied": lambda _: b"",
    "truncated": lambda content: content[: len(content) // 2],
    "zeroed": lambda content: bytes(len(content)),
}


def unsynced_files(*roots: Path) -> list[Path]:
    files = (path for root in roots for path in root.rglob("*") if path.is_file())
    return [path for path in files if "/run/" in str(path) or not _SYNCED.fullmatch(str(path))]


def after_power_failure(directory: Path, damage: str, roots: list[Path], expected: set[str]) -> list[str]:
    """Damage the files. Returns the beginning of a command that runs as after a new boot."""
    files = unsynced_files(*roots)
    assert expected <= {path.name for path in files}
    for path in files:
        path.write_bytes(_DAMAGES[damage](path.read_bytes()))
    (boot_id := directory / f"boot-{damage}").write_text(f"{uuid.uuid4()}\n")
    script = f'mount --bind {boot_id} /proc/sys/kernel/random/boot_id && exec "$@"'
    return ["unshare", "--mount", "sh", "-c", script, "sh"]


@pytest.mark.parametrize("disks", ["", "abcd"])
def test_a_server_starts(tmp_path, disks):
    server = server_with(tmp_path, *disks)
    if not disks:
        server.arguments = ()
    program, written = server.zapfs, {}
    expected = {"zapfs.db-shm", "zapfs.db.sums", "lock", "health", "changes.log"}
    with server:
        for damage in _DAMAGES:
            server.create_account(damage)
            written[damage] = fill(server, damage)
            server.kill()
            roots = [tmp_path / name for name in ("data", *disks)]
            server.zapfs = [*after_power_failure(tmp_path, damage, roots, expected), *program]
            server.start()
            for bucket, bodies in written.items():
                assert read(server, bucket, bodies) == bodies
                assert bucket in server.admin("account", "list")
        assert server.admin_get("/metrics")[0] == 200
        assert "Traceback" not in server.log_path.read_text(errors="replace")


@pytest.mark.cluster
@pytest.mark.timeout(2 * SECONDS_MAX)
def test_a_node_starts(tmp_path):
    body = os.urandom(300_000)
    with node_machines(tmp_path) as create:
        node = create("a", 11)
        node.enrol("node", "init")
        node.wait_ready()
        s3 = node.s3(*node.root_credentials().values())
        s3.create_bucket(Bucket="kept")
        for number, damage in enumerate(_DAMAGES):
            s3.put_object(Bucket="kept", Key=str(number), Body=body)
            wait_until((node.directory.root / "gateway/run/roster.json").exists)
            node.kill()
            expected = {"roster.json", "report.json", "software.json", "mariadbd.pid"}
            node.prefix = after_power_failure(tmp_path, damage, [node.directory.root, node.device], expected)
            node.boot()
            node.wait_ready()
            for earlier in range(number + 1):
                assert s3.get_object(Bucket="kept", Key=str(earlier))["Body"].read() == body
        assert node.listing()["machines"]
        assert "Traceback" not in node.log.read_text(errors="replace")
