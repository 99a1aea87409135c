"""Every function of the source that syncs is run by a test under the fixture `durable`, or is listed with a reason.

A test names the function as an argument of `durable(...)`, which fails unless that function makes a sync in the block.
Callers of `write_durably`, `make_directory` and `delete_durably` need no entry, because those have tests.
"""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache

from tests.support.storage.durability import function_name
from tests.tidy.source import ROOT, files, files_of_tests, functions, name_of, nodes

SYNCS = {"fsync", "fdatasync", "syncfs", "sync", "sync_directory", "sync_entry", "sync_file", "sync_file_system"}
SYNCS |= {"write_synced"}
DURABLE_WRITES = {"write_durably", "write_shared", "replace_file"}
_PRAGMA = re.compile(r"^(.*PRAGMA [\w.]*)?synchronous=")
_CANDIDATE = re.compile(r"sync\b|sync(fs|_|ed|hronous=)|write_durably|write_shared|replace_file")

_PROBE = "a probe, whose file does not matter"
_SPACE = "makes the file system free blocks; no data depends on it"
_RAFT = "runs on simulated disks in tests/raft; see test_durable_responses.py"
EXEMPT = {
    "DiskProbe._run": _PROBE,
    "database_watch._write_probe": _PROBE,
    "new_directories._probe_sync": _PROBE,
    "stalls.touch_durably": _PROBE,
    "HeldFiles.sync_database": "only asks for earlier write errors; SQLite syncs this file",
    "writeback._flush": "only makes pages clean, so that they can be evicted",
    "data_dir.free_space_for_start": _SPACE,
    "index_location.release_spare": _SPACE,
    "trimming.trim_segment": _SPACE,
    "deletion._erase": "spreads the writes over time; `sync_segments` makes the deletion durable",
    "compaction._copy": "spreads the writes over time; `seal_file` makes the copy durable",
    "LayerWriter.append": "spreads the writes over time; `CheckpointWriter.finish` makes the layer durable",
    "sqlite.connect": "only sets how SQLite syncs; see test_commit_on_one_disk_is_durable",
    "GroupCommit.__init__": "only sets how SQLite syncs; see test_commit_with_a_standby_is_durable",
    "Catalog.__init__": "only sets how SQLite syncs; see test_cache_of_the_catalog_is_durable",
    "local_cluster.write_plan": "the directory that it creates is for logs",
    **dict.fromkeys(("Journal.reset", "Membership._append", "Raft.became_leader", "Raft.tick"), _RAFT),
    **dict.fromkeys(("Raft.send_durable_responses", "Raft.take_proposals"), _RAFT),
    "snapshot.open_work_database": "turns syncs off, for a file that a crash discards",
}


def _syncs(function: ast.AST) -> bool:
    """Also true if it writes a file durably into a directory that it creates without `make_directory`."""
    found = list(ast.walk(function))
    called = {_name(node.func) for node in found if isinstance(node, ast.Call)}
    passed = {_name(value) for node in found if isinstance(node, ast.Call) for value in node.args} - {"sync"}
    texts = [node.value for node in found if isinstance(node, ast.Constant) and isinstance(node.value, str)]
    used = called | passed
    return bool(used & SYNCS or ("mkdir" in used and used & DURABLE_WRITES) or any(map(_PRAGMA.match, texts)))


def _name(node: ast.AST) -> str:
    return getattr(node, "id", "") or getattr(node, "attr", "")


@cache
def syncing_functions() -> dict[str, set[str]]:
    """The files that define each of them."""
    found = defaultdict(set)
    for path in (*files(), *sorted((ROOT / "deploy").rglob("*.py"))):
        for name, function in functions(path) if _CANDIDATE.search(path.read_text()) else ():
            if _syncs(function):
                parts = name.split(".")
                outermost = ".".join(parts[:2]) if parts[0].lstrip("_")[:1].isupper() else parts[0]
                found[function_name(str(path), outermost)].add(name_of(path))
    return found


def _named_in_tests() -> Iterator[str]:
    for path in files_of_tests():
        for node in nodes(path) if "durable(" in path.read_text() else ():
            if isinstance(node, ast.Call) and _name(node.func) == "durable":
                values = (value for argument in node.args for value in ast.walk(argument))
                yield from (value.value for value in values if isinstance(value, ast.Constant))


def test_every_function_that_syncs_has_a_test_or_a_reason():
    missing = syncing_functions().keys() - set(_named_in_tests()) - EXEMPT.keys()
    assert not missing, f"name these in `durable(...)` of a test in tests/durability: {sorted(missing)}"


def test_exemptions_are_needed():
    assert EXEMPT.keys() <= syncing_functions().keys() - set(_named_in_tests())


def test_names_are_unambiguous():
    assert not {name: paths for name, paths in syncing_functions().items() if len(paths) > 1}


def test_each_form_of_a_sync_is_found():
    forms = ["os.fsync(fd)", "device.sync(fd)", "run(sync_file, path)", "db.execute('PRAGMA synchronous=OFF')"]
    assert all(_syncs(ast.parse(form)) for form in (*forms, "path.mkdir(); write_durably(path / 'a', b'')"))
    assert not _syncs(ast.parse("make_directory(path); write_durably(path / 'a', b'')"))
