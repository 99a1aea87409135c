"""The settings that `zapfs fsck` needs to read a cluster's bytes."""

import os

from app.cli import maintenance
from app.config.settings import Settings
from app.operations.node import data_dir
from app.operations.node.data_dir import DataDir
from migrations.run import migrate_sqlite


def test_unreachable_file_hosts_are_not_reported_as_corruption(tmp_path, capsys):
    directory = DataDir(tmp_path)
    os.close(data_dir.claim(tmp_path, "", 0))
    data_dir.create_directories(directory)
    migrate_sqlite(directory.database)
    assert maintenance.fsck(Settings(data_dir=tmp_path, cluster_secret=bytes(32))) == 1
    said = capsys.readouterr()
    assert "node_id is required" in said.err
    assert said.out == ""
