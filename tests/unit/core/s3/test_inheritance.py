"""The table of writes is complete: a new attribute or writing operation fails here until it has its rules."""

import ast
from dataclasses import fields

from app.core.model import Attributes, Version
from app.core.s3 import inheritance
from app.core.s3.inheritance import ATTRIBUTES, WRITES
from tests.tidy.source import ROOT, files, name_of, tree

_IDENTITY = {"bucket_id", "key", "version_id", "seq", "ref_id", "size", "etag", "modified_ms", "owner", "delete_marker"}
_WRITING_CALLS = {"Commit", "Completion", "Append", "TierChange", "Publication", "place_marker"}
WRITERS = {
    "app/api/s3/replicas.py:_put_marker": "replicate",
    "app/services/tiering/worker.py:_change": "restore",
    "app/services/tiering/worker.py:_commit_move": "transition",
    "app/services/s3/copy.py:_commit": "append",
    "app/services/s3/copy.py:_rename_once": "rename",
    "app/services/s3/copy.py:copy_by_reading": "copy",
    "app/services/s3/copy.py:copy_by_reference": "copy",
    "app/services/bucket_migration/copier.py:_complete": "migrate",
    "app/services/bucket_migration/copier.py:_copy": "migrate",
    "app/backup/services/restores.py:_add_marker": "snapshot restore",
    "app/services/jobs/duplicates.py:duplicate": "snapshot restore",
    "app/services/jobs/duplicates.py:_duplicate_parts": "snapshot restore",
    "app/services/s3/multipart.py:_publish": "complete",
    "app/services/s3/objects.py:commit": "put",
    "app/services/s3/objects.py:put": "put",
    "app/services/replication/receiver.py:place_marker": "replicate",
}


def test_every_field_of_a_version_has_a_rule_in_every_write():
    others = set(Version._fields) - _IDENTITY - {"attributes", "part_count"}
    assert {field.name for field in fields(Attributes)} | others | {"parts"} == set(ATTRIBUTES)
    assert all(tuple(write.rules) == ATTRIBUTES for write in WRITES)
    assert {write.name for write in WRITES} == {
        value.name for value in vars(inheritance).values() if isinstance(value, inheritance.Write)
    }


def _writes_versions(function: ast.AST) -> bool:
    called = (node.func for node in ast.walk(function) if isinstance(node, ast.Call))
    return any(
        getattr(each, "id", None) in _WRITING_CALLS or getattr(each, "attr", None) in _WRITING_CALLS for each in called
    )


def test_every_function_that_writes_a_version_belongs_to_a_row_of_the_table():
    found = {
        f"{name_of(path)}:{function.name}"
        for path in files()
        if not name_of(path).startswith("app/adapters/")
        for top in tree(path).body
        for function in (top.body if isinstance(top, ast.ClassDef) else [top])
        if isinstance(function, ast.FunctionDef) and _writes_versions(function)
    }
    assert found == WRITERS.keys()
    assert set(WRITERS.values()) <= {write.name for write in WRITES}


def test_the_manual_shows_the_table():
    page = (ROOT / "docs/internals/writes.md").read_text()
    for write in WRITES:
        cells = [write.name, *(rule.value for rule in write.rules.values()), write.event or "none"]
        assert f"| {' | '.join(cells)} | {'yes' if write.replicates else 'no'} |" in page
