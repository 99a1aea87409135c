"""The reports of `zapfs backup create` and `zapfs backup status`."""

import shlex
from unittest.mock import Mock

import pytest

from app.cli import main
from app.cli.backup import checkpoints, online, restore, site, status, stored
from app.cli.command import parse_arguments
from app.core.cluster.site_status import SitePreview
from app.core.errors import Missing

LOCAL = ["--config", "/etc/zapfs/server.toml", "--data-dir", "/srv/my data"]
REMOTE = ["--endpoint", "https://store:8060", "--profile", "ops", "--ca-file", "ca.pem"]


def suggestions(text: str) -> list[list[str]]:
    """The arguments of each command in a message. The parser must accept them."""
    commands = [shlex.split(command)[1:] for command in text.split("`")[1::2]]
    for words in commands:
        parse_arguments(words)
    return commands


@pytest.mark.parametrize(("flags", "repeated"), [([], []), (LOCAL, LOCAL), (REMOTE, []), ([*LOCAL, "--dev"], LOCAL)])
def test_the_suggested_recovery_file_command_names_the_destination_and_the_server(capsys, flags, repeated):
    result = {"name": "first", "metadata_only": True, "master_keys": ["a"], "master_key_location": "master.key"}
    result |= dict.fromkeys(("objects", "written_bytes", "tiered_objects"), 0)
    job = {"kind": "backup", "destination": "/disks/usb disk", "result": result, "error": ""}
    client = Mock(request=lambda *_: job | {"job_id": "1", "state": "done"})
    assert online._run_job(client, "", parse_arguments(["backup", "create", *flags])) == 0
    text = capsys.readouterr().out
    assert suggestions(text) == [["backup", "recovery-file", "FILE", "/disks/usb disk", *repeated]]
    assert ("on the server or a gateway" in text) == (flags == REMOTE)


@pytest.mark.parametrize("flags", [LOCAL, REMOTE, ["--dev"]])
@pytest.mark.parametrize("wait", [[], ["--no-wait"]])
def test_the_suggested_status_commands_ask_the_same_server(capsys, monkeypatch, flags, wait):
    monkeypatch.setattr(online, "_wait", Mock(side_effect=KeyboardInterrupt))
    monkeypatch.setattr(site, "_await_first_copy", Mock(side_effect=KeyboardInterrupt))
    client = Mock(request=lambda *_: {"kind": "backup", **SitePreview(())._asdict()})
    online._run_job(client, "", parse_arguments(["backup", "create", *flags, *wait]))
    site._start(client, parse_arguments(["backup", "follow", "https://primary", *flags, *wait]), 0)
    assert suggestions("".join(capsys.readouterr())) == [["backup", "status", *flags], ["backup", "follow", *flags]]


def test_the_suggested_list_commands_read_the_same_place(monkeypatch, tmp_path, capsys):
    opened = Mock(destination=Mock(directory=""))
    opened.repository.list_backups.return_value = Mock(unreadable=[], backups=[])
    monkeypatch.setattr(stored.recovery, "open_destination", lambda *_: opened)
    source = ["/disks/usb disk", *LOCAL, "--as-of", "2026-01-31T08:00:00Z", "--backup-region", "eu"]
    with pytest.raises(Missing) as refusal:
        stored.run(parse_arguments(["backup", "verify", "--name", "absent", *source]), Mock())
    assert suggestions(str(refusal.value)) == [["backup", "list", *source]]

    monkeypatch.setattr(checkpoints.stored_checkpoints, "find_checkpoints", lambda _: ([Mock()], []))
    place = ["--data-dir", str(tmp_path), "--devices", str(tmp_path / "disk")]
    assert main(["checkpoint", "verify", "absent", *place]) == 1
    assert suggestions(capsys.readouterr().err) == [["checkpoint", "list", *place]]


def test_the_steps_after_a_restore_concern_the_restored_server(monkeypatch, tmp_path):
    monkeypatch.setattr(restore.restore, "restore_backup", Mock())
    monkeypatch.setattr(restore, "_report", report := Mock())
    settings = Mock(data_dir=tmp_path, cluster_secret=None, metadata_url="", node_dir=None)
    request = Mock(manifest=Mock(metadata_only=False))
    restore.run(parse_arguments(["backup", "restore", *LOCAL]), settings, request, Mock())
    assert suggestions("\n".join(report.call_args.args[2])) == [["backup", "promote", *LOCAL]]


def test_status_shows_a_phase_only_for_a_job_that_is_not_done(capsys):
    job = {"kind": "backup", "phase": "copying", "done_bytes": 1, "total_bytes": 2, "result": {}}
    status.print_status({"jobs": [job | {"state": "failed"}, job | {"state": "done"}]}, as_json=False)
    failed, done = capsys.readouterr().out.splitlines()[-2:]
    assert "copying" in failed
    assert done.split() == ["backup", "done", "-", "-", "-"]
