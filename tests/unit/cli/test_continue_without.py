"""`zapfs database continue-without` gives no order unless it is both necessary and confirmed."""

from dataclasses import replace

import pytest

from app.adapters.galera.peers import Peers
from app.cli import main
from app.core.database_members import Data, MemberLineage, Phase, Report

NAMES = ("127.0.0.1:1001", "127.0.0.1:1011", "127.0.0.1:1021")
A, B, C = (Report(name, NAMES, Phase.WAITING, Data.INTACT, MemberLineage("db", "first"), 5, "token") for name in NAMES)


def empty(report):
    return replace(report, data=Data.EMPTY, lineage=MemberLineage(), position=-1)


def synced(report):
    return replace(report, phase=Phase.SYNCED)


@pytest.mark.parametrize(
    ("reports", "cause"),
    [
        ([A, B, C], f"{C.name} responds and may have the latest writes"),
        ([A], f"the position of {B.name} is unknown too"),
        ([A, empty(B)], f"the position of {B.name} is unknown too"),
        ([empty(A), empty(B)], "add --new-database"),
        ([synced(A), synced(B), synced(C)], "the database is running"),
        ([synced(A), B], "the database is running"),
    ],
)
def test_unsafe_order_is_refused_and_not_sent(monkeypatch, capsys, reports, cause):
    assert continue_without_c(monkeypatch, reports) == 1
    assert cause in capsys.readouterr().err


def test_the_command_succeeds_if_a_majority_has_restarted_by_itself(monkeypatch, capsys):
    assert continue_without_c(monkeypatch, [synced(A), synced(B)]) == 0
    assert f"already running without {C.name}" in capsys.readouterr().out


def continue_without_c(monkeypatch, reports):
    def collect(self, without=()):
        assert not without
        self.failures = {name: "refused" for name in NAMES if name not in {report.name for report in reports}}
        return {report.name: report for report in reports}

    monkeypatch.setattr(Peers, "collect", collect)
    monkeypatch.setenv("ZAPFS_CLUSTER_SECRET", "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=")
    return main(["database", "continue-without", C.name, "--yes", "--database-members", ",".join(NAMES)])
