"""A backup is complete although its objects are deleted and collected while it runs."""

from contextlib import closing

from app.backup.procedures.copying import BackupWriter
from app.operations.clock import now_ms
from tests.support.backup.backed_up_server import BackedUpServer
from tests.support.in_process_server import MIB, noise
from tests.support.storage.slow_reads import collect


def test_slow_release_takes_no_data_from_a_full_backup_and_newer_data_is_freed(tmp_path, monkeypatch):
    write = BackupWriter.write

    def write_after_deletions(*arguments, **options):
        zapfs.now_ms += 1
        zapfs.put(b"k", noise(MIB, 2))
        zapfs.delete(b"k")
        zapfs.store.outbox_step(1, 0, 256)  # a transaction that read the clock long before the backup began
        assert collect(zapfs) == 1
        return write(*arguments, **options)

    with closing(BackedUpServer(tmp_path)) as server:
        zapfs = server.zapfs
        zapfs.now_ms = now_ms()
        zapfs.put(b"k", noise(MIB))
        monkeypatch.setattr(BackupWriter, "write", write_after_deletions)
        job = server.wait(server.writer.start_backup(server.writer.destination("")))
        assert (job.error, job.result["copied_chunks"], collect(zapfs)) == ("", 1, 0)
