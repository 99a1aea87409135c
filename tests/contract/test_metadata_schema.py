"""The two dialects of the schema, the VSchema for Vitess and the manual describe the same tables."""

import json
import re
from pathlib import Path

from migrations.run import load_migrations, mysql_tables

ROOT = Path(__file__).parents[2]
ONLY_IN_MYSQL = {"key_lock", "writer_fence", "bucket_name", "partition_identity", "partition_position"}


def columns(dialect: str) -> set[tuple[str, str]]:
    found = set()
    table = ""
    for line in "\n".join(one.sql for one in load_migrations(dialect)).replace("`", "").splitlines():
        if match := re.match(r"CREATE TABLE (\w+)", line):
            table = match[1]
        elif match := re.match(r"ALTER TABLE (\w+) ADD COLUMN (\w+)", line):
            found.add((match[1], match[2]))
        elif match := re.match(r"    ([a-z_]+) [A-Z]", line):
            found.add((table, match[1]))
    return found


def test_the_manual_lists_every_table() -> None:
    page = (ROOT / "docs/internals/metadata.md").read_text()
    assert [table for table in mysql_tables() if f"`{table}`" not in page] == []


def test_both_dialects_have_the_same_tables_and_columns() -> None:
    shared = {(table, column) for table, column in columns("mysql") if table not in ONLY_IN_MYSQL and column != "shard"}
    assert shared == {(table, column) for table, column in columns("sqlite") if column != "shard"}


def test_the_vschema_divides_every_table_that_has_a_partition_and_copies_the_others() -> None:
    tables = json.loads((ROOT / "deploy/vitess/vschema.json").read_text())["tables"]
    divided = {name for name, table in tables.items() if "column_vindexes" in table}
    assert divided == {table for table, column in columns("mysql") if column == "shard"}
    assert {name for name, table in tables.items() if table.get("type") == "reference"} == set(mysql_tables()) - divided


def test_a_migration_only_for_mysql_does_not_prevent_the_rollback_of_a_single_server() -> None:
    assert (load_migrations("sqlite")[-1].name, load_migrations("mysql")[-1].name) == ("snapshots", "partitions")
