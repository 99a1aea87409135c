"""Database members with IPv6 host names, on a file system that becomes full.

`python -m tests.chaos.member_disks` needs root, and takes about two minutes.
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import closing

from app.config.settings import Settings
from app.core.limits import MIB
from app.core.sick_members import Symptom
from app.operations.database.member_space import MemberSpace
from app.operations.node.data_dir import DataDir
from app.operations.storage import stores
from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.support.cluster.galera import SECONDS_MAX, running_galera
from tests.support.database_observation import observe_database
from tests.support.server import temporary_directory
from tests.support.storage.loop_disk import LoopDisk
from tests.support.waiting import wait_until


def fill_a_member(directory):
    """In a sandbox, which has its own mounts."""
    (directory / "hosts").write_text("127.0.0.1 localhost\n::1 member.test\n")
    subprocess.run(["mount", "--bind", directory / "hosts", "/etc/hosts"], check=True)
    with (
        closing(LoopDisk(directory / "member-0", 2048 * MIB)) as disk,
        running_galera(directory, "member.test") as galera,
    ):
        settings = Settings(data_dir=directory, metadata_url=galera.url)
        DataDir(directory).run.mkdir()
        space, store = MemberSpace(DataDir(directory), time.monotonic), stores.open_metadata(settings)

        def observed():
            found = observe_database(stores.database_address(settings))
            space.record(found.disks, len(found.members))
            conditions = [(one.code, one.subject) for one in space.conditions()]
            return conditions, store.is_disk_full(), found.members[0].symptom

        def expect(*codes, rejects=False, symptom=""):
            expected = [(code, galera.names[0]) for code in codes], rejects, symptom
            wait_until(lambda: observed() == expected, SECONDS_MAX, describe=observed)

        store.note_put("test/kept", b"kept")
        store.note_put("test/deleted", b"deleted")
        with (disk.path / "filler").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk.path).free - 200 * MIB)
        expect("database_disk_nearly_full")
        galera.kill(2)  # so that no majority can exclude the full member
        galera.processes[0].send_signal(signal.SIGSTOP)
        disk.fill()
        galera.sql(0, "SET SESSION wsrep_on = OFF", "UPDATE zapfs_member.disk SET measured_s = measured_s - 60")
        expect("database_disk_unknown")
        galera.processes[0].send_signal(signal.SIGCONT)
        expect("database_disk_full", rejects=True)
        store.note_put("test/deleted", None)
        galera.kill(0)
        disk.fill()
        galera.start(0, 2)  # a stopped database needs the position of the full member too
        expect(symptom=Symptom.DISK_FULL)
        disk.empty()
        expect()
        galera.wait_synced()
        assert galera.sql(0, "SELECT document FROM note WHERE name LIKE 'test/%'") == ((b"kept",),)
    return "served"


if __name__ == "__main__":
    with temporary_directory() as scratch:
        sys.stdout.write(f"{run_in_sandbox(fill_a_member, scratch)}\n")
