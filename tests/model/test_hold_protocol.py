"""Holds protect reads and backups in every interleaving, and the checker detects the removal of each safeguard."""

from typing import get_args

import pytest

from tests.model.hold_protocol import BackupMutant, Backups, ReadKind, ReadMutant, Reads
from tests.model.reference_protocol import check


@pytest.mark.parametrize("kind", get_args(ReadKind))
def test_no_interleaving_breaks_a_read_or_leaks(kind: ReadKind) -> None:
    verdict = check(Reads(kind))
    assert (verdict.broken, verdict.trace, verdict.leaks) == (None, (), 0)
    assert verdict.states > 20


def test_no_interleaving_breaks_a_backup_or_leaks() -> None:
    verdict = check(Backups())
    assert (verdict.broken, verdict.trace, verdict.leaks) == (None, (), 0)
    assert verdict.states > 1_000


@pytest.mark.parametrize("mutant", get_args(ReadMutant))
def test_checker_detects_each_mutant_of_read_holds(mutant: ReadMutant) -> None:
    verdicts = [check(Reads(kind, mutant)) for kind in get_args(ReadKind)]
    assert any(verdict.broken or verdict.leaks for verdict in verdicts)


@pytest.mark.parametrize("mutant", get_args(BackupMutant))
def test_checker_detects_each_mutant_of_backup_holds(mutant: BackupMutant) -> None:
    verdict = check(Backups(mutant))
    assert verdict.broken or verdict.leaks
