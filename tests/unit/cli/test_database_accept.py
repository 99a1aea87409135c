"""`zapfs database accept` with a data directory that is not the one of the devices."""

from argparse import Namespace
from dataclasses import replace

from app.cli import database_commands
from tests.support.stopped_server import Machine, contents

ACCEPT = Namespace(verb="accept", source=None, empty=False, force=False)


def test_the_disks_of_a_server_whose_own_data_directory_exists_are_left_alone(tmp_path, monkeypatch, capsys):
    original, drill = Machine(tmp_path / "original", monkeypatch, "ab"), Machine(tmp_path / "drill", monkeypatch)
    for machine in (original, drill):
        machine.run("one")
    before = contents(original.root)
    assert database_commands.run(ACCEPT, replace(drill.settings, devices=original.settings.devices)) == 1
    assert "set data_dir to that directory" in capsys.readouterr().err
    assert contents(original.root) == before
