"""The reports of `zapfs backup create` and `zapfs backup status`."""

import shlex

from app.cli.backup import online, status


def test_the_suggested_recovery_file_command_names_the_destination():
    result = {"name": "first", "metadata_only": True, "master_keys": ["a"], "master_key_location": "master.key"}
    result |= dict.fromkeys(("objects", "written_bytes", "tiered_objects"), 0)
    job = {"kind": "backup", "destination": "/disks/usb disk", "result": result, "error": ""}
    command = "\n".join(online._result_lines(job)).split("`")[1]
    assert shlex.split(command) == ["zapfs", "backup", "recovery-file", "FILE", "/disks/usb disk"]


def test_status_shows_a_phase_only_for_a_job_that_is_not_done(capsys):
    job = {"kind": "backup", "phase": "copying", "done_bytes": 1, "total_bytes": 2, "result": {}}
    status.print_status({"jobs": [job | {"state": "failed"}, job | {"state": "done"}]}, as_json=False)
    failed, done = capsys.readouterr().out.splitlines()[-2:]
    assert "copying" in failed
    assert done.split() == ["backup", "done", "-", "-", "-"]
