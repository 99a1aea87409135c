"""The report of `zapfs backup create`."""

import shlex

from app.cli.backup import online


def test_the_suggested_recovery_file_command_names_the_destination():
    result = {"name": "first", "metadata_only": True, "master_keys": ["a"], "master_key_location": "master.key"}
    result |= dict.fromkeys(("objects", "written_bytes", "tiered_objects"), 0)
    job = {"kind": "backup", "destination": "/disks/usb disk", "result": result, "error": ""}
    command = "\n".join(online._result_lines(job)).split("`")[1]
    assert shlex.split(command) == ["zapfs", "backup", "recovery-file", "FILE", "/disks/usb disk"]
