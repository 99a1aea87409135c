"""The state the log drives: deltas for those who were here lately, everything for the others, one outcome a command."""

import pytest

from app.adapters.cluster import state_file, state_machine
from app.adapters.cluster.state_machine import ControlStateMachine
from app.core.cluster import ClusterState, CreateAccount, Outcome, apply
from app.core.cluster.commands import RaiseFormats
from app.core.cluster.state import FORMATS
from app.core.errors import Corrupt
from app.core.limits import CONTROL_DELTAS_KEPT
from tests.support.cluster.control_states import account
from tests.support.cluster.grpc_manager import no_halt


class Halted(Exception): ...


def entry(number: int) -> bytes:
    return state_file.encode_command(CreateAccount(f"c{number}", account(number)))


def test_an_entry_gives_the_version_it_made_and_its_outcome():
    made = ControlStateMachine(no_halt)
    assert state_machine.decode_result(made.apply(entry(1))) == (1, Outcome())
    version, outcome = state_machine.decode_result(
        made.apply(state_file.encode_command(CreateAccount("c2", account(1))))
    )
    assert (version, outcome.error) == (2, "EntityAlreadyExists")


def test_repeated_entry_has_same_outcome_without_new_version_or_delta():
    made = ControlStateMachine(no_halt)
    reported: list[int] = []
    made.watch(lambda: reported.append(made.state().version))
    assert made.apply(entry(1)) == made.apply(entry(1))
    assert (reported, len(made.entries_since(0) or made.document())) == ([1], 2)
    assert made.entries_since(1) == []


def test_deltas_make_of_an_older_state_the_newest():
    made = ControlStateMachine(no_halt)
    states = []
    for number in range(5):
        made.apply(entry(number))
        states.append(made.state())
    for state in states:
        deltas = made.entries_since(state.version)
        for version, document in deltas:
            state, _ = apply(state, state_file.decode_command(document))
            assert state.version == version
        assert state == made.state()


def test_follower_too_far_behind_or_ahead_gets_full_state():
    made = ControlStateMachine(no_halt)
    for number in range(CONTROL_DELTAS_KEPT + 2):
        made.apply(entry(number % 3))
    for number in range(10):
        made.apply(entry(100 + number))
    assert made.entries_since(made.state().version + 1) is None
    assert made.entries_since(0) is None
    restored = ControlStateMachine(no_halt)
    restored.restore(made.snapshot())
    assert restored.state() == made.state()
    assert restored.entries_since(made.state().version - 1) is None  # it has no deltas from before
    assert restored.entries_since(made.state().version) == []


def test_restored_state_machine_behaves_like_original():
    made, restored = ControlStateMachine(no_halt), ControlStateMachine(no_halt)
    for number in range(3):
        made.apply(entry(number))
    restored.restore(made.snapshot())
    for number in (1, 3, 4):
        assert made.apply(entry(number)) == restored.apply(entry(number))
    assert restored.state() == made.state()
    with pytest.raises(Corrupt):
        restored.restore(b"rubbish")


def test_an_entry_of_a_later_release_ends_the_process_and_changes_nothing():
    def halt(reason: str) -> None:
        raise Halted(reason)

    made = ControlStateMachine(halt)
    with pytest.raises(Halted, match="start the later release again"):
        made.apply(b'{"form":9}')
    assert made.state().version == 0


def test_a_manager_ends_when_the_cluster_writes_formats_that_it_cannot_read():
    def halt(reason):
        raise Halted(reason)

    with pytest.raises(Halted, match=rf"format level {FORMATS + 1}, .* start the later release again"):
        ControlStateMachine(halt).apply(state_file.encode_command(RaiseFormats("f", FORMATS + 1)))
    later = state_file.StateCodec().encode(ClusterState(formats=FORMATS + 1))
    with pytest.raises(Halted, match="snapshot of a later release"):
        ControlStateMachine(halt).restore(later)
