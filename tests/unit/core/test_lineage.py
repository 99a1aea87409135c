"""Whether a database is the one that its witnesses saw: older, foreign and separately changed ones are not."""

from dataclasses import replace

from app.core.lineage import RUNS_MAX, Lineage, Witness, shortfall


def after(lineage: Lineage, run: str, commits: int) -> Lineage:
    begun = lineage.begin_run(run, "ours")
    return replace(begun, position=begun.position + commits)


FIRST = after(Lineage(), "one", 10)
SECOND = after(FIRST, "two", 10)


def test_a_database_satisfies_every_witness_of_its_history():
    assert shortfall(SECOND, [FIRST.witness, SECOND.witness, Witness("ours", "one", 3)]) == ""


def test_a_database_that_lacks_one_commit_is_older():
    assert "is older than the data" in shortfall(replace(SECOND, position=SECOND.position - 1), [SECOND.witness])


def test_a_copy_that_was_started_separately_is_refused_although_its_position_is_higher():
    assert "changed separately" in shortfall(after(FIRST, "drill", 500), [SECOND.witness])


def test_a_copy_from_the_middle_of_a_run_is_refused_although_it_has_advanced_since():
    drill = after(replace(FIRST, position=5), "drill", 500)
    assert "changed separately" in shortfall(drill, [FIRST.witness])


def test_foreign_database_is_rejected_with_any_floor():
    foreign = replace(SECOND, database_id="theirs", position=1 << 50, floor=1 << 49)
    assert "belongs to another server" in shortfall(foreign, [SECOND.witness])


def test_one_foreign_witness_is_outvoted_but_a_tie_confirms_nothing():
    foreign = Witness("theirs", "other", 999)
    assert shortfall(SECOND, [SECOND.witness, SECOND.witness, foreign]) == ""
    assert "cannot be confirmed" in shortfall(SECOND, [SECOND.witness, foreign])


def test_an_accepted_database_satisfies_the_witness_of_an_absent_disk_and_outdates_the_former_one():
    absent = SECOND.witness._replace(position=SECOND.position + 1_000_000)
    accepted = FIRST.accepted("accept", "unused", [SECOND.witness])
    assert shortfall(accepted, [accepted.witness, absent]) == ""
    assert "is older than the data" in shortfall(SECOND, [accepted.witness])


def test_the_history_is_bounded_and_a_witness_from_before_it_is_ignored():
    lineage = FIRST
    for number in range(2 * RUNS_MAX):
        lineage = after(lineage, f"run-{number}", 2)
    assert len(lineage.runs) == RUNS_MAX
    assert shortfall(lineage, [FIRST.witness, lineage.witness]) == ""
