"""Random backups, prunes from two machines, key rotations and damage, amid lagging listings, stalls, kills and errors.

It runs the real jobs and commands. The invariants, from docs/internals/backup.md:

1. Each backup that is listed as complete restores, unless it has damage that no verification has looked for yet.
2. A new backup restores, unless it has damage that nothing has found yet.
3. The last successful backup, or a later one, exists.
4. If `verify` or `recovery-file` accepts a file, it restores every backup. A sufficient file is accepted.
5. A command that finds damage in a complete backup fails, ends the protection, and makes a backup due.
"""

import os
import random
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from app.backup.rules.recovery_file import RecoveryFile
from app.backup.stores import blocks
from app.core.errors import Corrupt
from tests.support.backup.faulty_destination import Fault, fail, kill
from tests.support.backup.operated_backups import OperatedBackups
from tests.support.in_process_server import noise

_OBJECTS = 5  # too few for the watch for mass deletions
_BACKUP_REQUESTS = [
    *[("write", "backups/")] * 3,
    *(("write", path) for path in ("packs/", "lock.json", "commits.json", "turnover.json", "inventory/")),
    *(("read", path) for path in ("lock.json", "backups/")),
]
_PRUNE_REQUESTS = [
    *[("remove", "packs/")] * 4,
    *(("write", path) for path in ("packs/", "deletions.json", "inventory/")),
    *(("read", path) for path in ("lock.json", "commits.json")),
    ("remove", "backups/2"),
]
Copy = tuple[str, bytes]  # pack and key


class BackupWorld:
    """One seeded run. `history`: the steps so far, for the report of a failure."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
        self.chance = random.Random(seed)
        self._emphasis = seed % 4  # much of one kind of event finds more than a little of each
        self.history: list[str] = []
        monkeypatch.setattr(os, "urandom", random.Random(seed).randbytes)  # the names of packs decide their order
        monkeypatch.setattr(blocks, "_REREAD_PACKS", 0)  # as with the many packs of a real destination
        self.site = OperatedBackups(root, monkeypatch, keep=self.chance.choice([1, 1, 2, 3]))
        self._unknown: set[Copy] = set()  # damage that nothing has found
        self._found: set[Copy] = set()  # by the current step
        self._is_verified = True  # since the last damage
        self._last_success = ""
        self._contents: list[dict[int, int]] = [{}]  # the seed of each object, at each change
        self._saved: dict[str, dict[int, int]] = {}  # the same for each backup
        self._is_resealed = True
        decode = blocks._decode_blocks

        def observed(encoding: Any, path: str, span: memoryview, wanted: Any) -> Any:
            intact = decode(encoding, path, span, wanted)
            self._found |= {(path, block.key) for block in wanted} - {(path, key) for key, _ in intact}
            return intact

        monkeypatch.setattr(blocks, "_decode_blocks", observed)

    def run(self, steps: int) -> None:
        self._store({number: number for number in range(_OBJECTS)})
        self.back_up(has_faults=False)
        weights = {self.back_up: 6, self.prune: 4, self.verify: 1}
        weights |= [{self.rotate: 10}, {self.damage: 5}, {self.lag: 3}, {self.rotate: 3, self.damage: 2, self.lag: 2}][
            self._emphasis
        ]
        try:
            for step in self.chance.choices(list(weights), list(weights.values()), k=steps):
                step()
                self._check_listed()
            self._recover()
        except AssertionError as error:
            raise AssertionError("\n".join([*self.history, str(error)])) from error

    def _recover(self) -> None:
        """Whatever happened, a verification and a backup restore the protection."""
        self.site.faults.lagging.clear()
        self.verify()
        name = self.site.back_up().result["name"]
        assert name in self.site.complete()
        assert self.site.status()[0] == "everything"
        self._check_listed()

    # --- steps

    def back_up(self, *, has_faults: bool = True, prunes: bool = True) -> None:
        site = self.site
        self._change_objects()
        how = self.chance.choice([site.back_up, site.back_up_without_pruning, site.back_up_as_new_gateway])
        how = how if prunes else site.back_up_without_pruning
        fault = self._arm(_BACKUP_REQUESTS, self._prune_meanwhile) if has_faults else None
        self._found = set()
        job = how()
        self._saved |= {job.result["name"]: self._contents[-1]} if job.result.get("name") else {}
        self._end(f"{how.__name__}: {job.result.get('name')} {job.error}", fault)
        if name := job.result.get("name"):
            self._last_success = name
            if not (fault and fault.has_struck) and site.status()[0] == "everything":
                lost = self._lost_keys(name) - {key for _, key in self._unknown}
                assert not lost, f"the new backup {name} has damage that was known"

    def prune(self) -> None:
        site, fault = self.site, None
        if self.chance.random() < 0.6:  # so that there is something to delete
            self.back_up(has_faults=False, prunes=False)
        if self._emphasis >= 2 and self.chance.random() < 0.4:
            site.faults.lagging.pop("packs", None)
            site.faults.lag("packs")
            self.history.append("lagging: packs")
        if is_elsewhere := self.chance.random() < 0.7:
            fault = self._arm(_PRUNE_REQUESTS, self._back_up_meanwhile)
        self._found = set()
        error = self._prune_elsewhere() if is_elsewhere else site.prune().error
        found = self._end(f"prune {'elsewhere' if is_elsewhere else 'here'}: {error}", fault)
        if found and not site.faults.lagging and any(self._lost_keys(name) & found for name in self._names()):
            assert error, "a prune has found damage, and succeeded"
            assert site.status()[0] == "nothing", "a prune has found damage without consequences"
        if "packs" in site.faults.lagging:  # the deleted ones are still listed
            self.back_up(has_faults=False)

    def verify(self) -> None:
        site = self.site
        self._found = set()
        result = site.elsewhere("verify")
        self._end(f"verify: {result.out}", None)
        if not site.faults.lagging:
            self._is_verified = True
            assert bool(result.code) == any(map(site.restore_problem, self._names())), result
            assert not result.code or site.status()[0] == "nothing", "verify has found damage without consequences"

    def rotate(self) -> None:
        """The next step of a rotation. Afterwards the operator writes a new recovery file."""
        site = self.site
        if len(site.keys) == 1:
            site.set_keys(self.chance.randbytes(32), *site.keys)
            self._is_resealed = False
        elif not self._is_resealed:
            site.reseal()
            self._is_resealed = True
        else:
            site.set_keys(site.keys[0])
        self.history.append(f"rotate: {len(site.keys)} keys, resealed: {self._is_resealed}")
        if len(site.keys) == 1:
            self._check_new_file()

    def damage(self) -> None:
        name = self.chance.choice(self._names()[-2:])
        kind = self.chance.choice(["chunk", "chunk", "database", "database", "control", "node"])
        if not self._lost_keys(name):
            keys = self.site.keys_of(name, kind)
            self._unknown.update(self.site.damage(*self.chance.sample(keys, (len(keys) + 1) // 2)))
            self._is_verified = False
            self.history.append(f"damage: {kind} of {name}")

    def lag(self) -> None:
        faults = self.site.faults
        if faults.lagging:
            faults.lagging.clear()
        else:
            for folder in self.chance.choice([["backups"], ["packs"], ["backups", "packs"]]):
                faults.lag(folder)
        self.history.append(f"lagging: {list(faults.lagging)}")

    def _change_objects(self) -> None:
        """Deleted data often returns, so that a backup can reuse what a prune deletes."""
        if len(self._contents) > 2 and self.chance.random() < 0.5:
            pruned = sorted(self._saved.keys() - self._names())
            contents = self._saved[pruned[-1]] if pruned else self._contents[-2]
        else:
            changed = self.chance.sample(range(_OBJECTS), self.chance.choice([0, 1, 4]))
            contents = self._contents[-1] | {number: self.chance.getrandbits(32) for number in changed}
        self._store(contents)

    def _store(self, contents: dict[int, int]) -> None:
        for number, seed in sorted(contents.items() - self._contents[-1].items()):
            self.site.server.put(f"key-{number}", noise(40_000, seed))
        self.site.server.delete_snapshots()
        self._contents.append(contents)

    # --- faults

    def _arm(self, requests: list[tuple[str, str]], meanwhile: Callable[[], None]) -> Fault | None:
        def stall() -> None:
            self.site.faults.wait(11)
            meanwhile()

        if self.chance.random() < 0.45:
            return None
        method, prefix = self.chance.choice(requests)
        before, after = self.chance.choice(
            [(stall, int), (stall, kill), (stall, fail), (int, stall), (kill, int), (fail, int), (int, fail)]
        )
        skipped = self.chance.randrange(8 if prefix == "lock.json" else 2 if prefix == "commits.json" else 1)
        self.history.append(f"  fault: {method} {prefix} +{skipped}: {before.__name__}, {after.__name__}")
        self.site.faults.fault = Fault(method, prefix, before, after, skipped)
        return self.site.faults.fault

    def _prune_elsewhere(self) -> str:
        result = self.site.elsewhere("prune")
        return result.err.splitlines()[-1] if result.code else ""

    def _prune_meanwhile(self) -> None:
        self.history.append(f"  meanwhile, prune elsewhere: {self._prune_elsewhere()}")

    def _back_up_meanwhile(self) -> None:
        self._change_objects()
        job = self.site.back_up()
        self._last_success = job.result.get("name", self._last_success)
        self.history.append(f"  meanwhile, backup: {job.result.get('name')} {job.error}")

    def _end(self, text: str, fault: Fault | None) -> set[bytes]:
        """Returns the blocks that the step was the first to find damaged. A run with a fault may forget them."""
        self.history.append(text.strip())
        self.site.faults.fault = None
        if fault and fault.has_struck:
            self.site.faults.wait(11)  # its lock may remain
            return set()
        found, self._unknown = self._unknown & self._found, self._unknown - self._found
        self._unknown = {(path, key) for path, key in self._unknown if (self.site.destination / path).exists()}
        return {key for _, key in found}

    # --- invariants

    def _names(self) -> list[str]:
        return sorted(path.stem for path in self.site.destination.glob("backups/*.json"))

    def _lost_keys(self, name: str) -> set[bytes]:
        """The blocks of a backup that have no intact copy. Its key lists have only one level."""
        manifest = self.site.manifest(name)
        trees = manifest.database_blocks, manifest.control_blocks, manifest.chunk_blocks
        keys = {bytes.fromhex(tree.root) for tree in trees}
        with self.site.blocks() as stored:
            for tree in trees:
                with suppress(Corrupt):  # its root is among the results
                    keys.update(*stored.walk(tree))
            return {key for key, data in stored.read_each(keys, bytes) if data is None}

    def _check_listed(self) -> None:
        site = self.site
        assert max(self._names(), default="") >= self._last_success, "the last successful backup is gone"
        if self._is_verified:
            for name in site.complete():
                problem = site.restore_problem(name)
                assert not problem, f"{name} is listed as complete, but {problem}"

    def _check_new_file(self) -> None:
        site, file = self.site, self.site.root / "new.toml"
        file.unlink(missing_ok=True)
        written = site.here("recovery-file", file)
        assert written.code or RecoveryFile.decode(file.read_bytes()).master_keys == tuple(site.keys)
        verified = site.elsewhere("verify", file=site.write_file(file, site.keys))
        intact = [name for name in self._names() if not site.restore_problem(name)]
        lacking = [name for name in intact if site.restore_problem(name, site.keys)]
        if not (site.faults.lagging or site.repository(site.keys).is_locked):
            assert lacking == [name for name in intact if name in verified.err], f"the file lacks a key of {lacking}"
        if lacking or (intact == self._names() and not site.faults.lagging):
            assert (written.code, verified.code) == (bool(lacking),) * 2, f"the file lacks a key of {lacking}"
