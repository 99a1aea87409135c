"""The steps of the operator test that make, rehearse and restore backups."""

from typing import TYPE_CHECKING

from tests.chaos.accidents.sandbox import advance_clock
from tests.chaos.operators.invariants import GUARDED, TRUTHFUL
from tests.chaos.operators.oracle import BUCKET, Ledger

if TYPE_CHECKING:
    from tests.chaos.operators.scenario import Scenario


class BackupSteps:
    """A backup that succeeds must restore every object, whatever state the installation was in."""

    def __init__(self, scenario: "Scenario") -> None:
        self._run, self._site, self._ledger = scenario, scenario.site, scenario.ledger
        self._destination = str(scenario.site.root / "backups")

    def back_up(self) -> bool:
        is_complete = self._site.backup("create", self._destination)
        self._site.backup("recovery-file", str(self._site.recovery_file), self._destination)
        return is_complete

    def drill(self) -> None:
        if self.back_up():
            self._run.guarded(self._rehearse)

    def mistaken_promotion(self) -> None:
        if self.back_up():
            self._run.guarded(self._promote_copy)

    def restore_objects(self) -> None:
        if not self.back_up():
            return
        before = dict(self._ledger.hashes)
        changed = self._ledger.change_some()
        if self._site.backup("restore", self._destination, *(f"--key={key}" for key in changed), "--bucket", BUCKET):
            self._ledger.hashes = before
            self._run.require(not changed & self._ledger.unreadable(), TRUTHFUL, "restored objects are unreadable")
        else:
            self._ledger.hashes = {key: digest for key, digest in before.items() if key not in changed}
        self._run.guarded(lambda: None)

    def repair(self) -> None:
        def repair() -> None:
            if self._site.backup("restore", self._destination, "--repair", "--bucket", BUCKET):
                self._run.require(not self._ledger.unreadable(), TRUTHFUL, "repaired objects are unreadable")

        self._run.guarded(repair)

    def restore_backup(self) -> None:
        """The data of the changed objects is collected first, so only the backup has it."""
        self._run.start()
        self._site.free_space()
        if self._run.stopped_units() or not self.back_up():
            return
        before = dict(self._ledger.hashes)
        self._ledger.change_some()
        for _ in range(2):
            self._site.admin("gc", "run", at_gateway=True)
            advance_clock(400)
        self._site.lose_and_restore()
        self._ledger.hashes, self._run.unreadable = before, set()
        self._run.guarded(lambda: None)

    def recover_managers(self) -> None:
        self._run.start()
        self._run.guarded(self._site.recover_control_state)

    def _promote_copy(self) -> None:
        """The operator empties a rehearsal, and then promotes it while the original makes backups."""
        with self._site.rehearsed() as copy:
            for key in self._ledger.hashes:
                assert copy.s3().call("DELETE", f"/{BUCKET}/{key}").status == 204
            if self._site.backup("create", self._destination):
                is_promoted = copy.backup("promote", "--allow", "deleted")
                self._run.require(not is_promoted, GUARDED, "a copy was promoted beside its running original")

    def _rehearse(self) -> None:
        self._run.require(self._site.backup("drill", self._destination), TRUTHFUL, "a complete backup fails its drill")
        with self._site.rehearsed() as drill:
            ledger = Ledger(drill, self._run.chance)
            ledger.hashes = dict(self._ledger.hashes)
            self._run.require(not ledger.unreadable(), TRUTHFUL, "a complete backup lacks objects")
            for key in list(ledger.hashes):
                ledger.delete(key)
            assert drill.admin("gc", "resume")
            for _ in range(2):
                assert drill.admin("gc", "run")
                advance_clock(400)
