"""Workers follow a node's state files while the agent mixes commands with whole states from the managers."""

import random
from dataclasses import replace

import pytest

from app.adapters.cluster import state_file, state_journal
from app.adapters.cluster.local import StateFileFollower, StateFileMirror
from app.adapters.cluster.state_journal import STATE_FILE, JournaledStateWriter, JournalEntry
from app.core.cluster import ClusterState, CreateAccount, apply
from tests.support.cluster.control_states import account
from tests.support.descriptors import close_after_test
from tests.support.waiting import wait_until

_killed_writers = close_after_test(JournaledStateWriter, JournaledStateWriter._close_journal)


class Agent:
    """Writes the files as StateFileMirror does, but in the calling thread."""

    def __init__(self, directory):
        self.path = directory / STATE_FILE
        self.files = JournaledStateWriter(self.path)
        self.accounts = 0
        self.write_whole(ClusterState())

    def command(self):
        self.accounts += 1
        return CreateAccount(f"c{self.accounts}", account(self.accounts))

    def append(self):
        command = self.command()
        self.state, _ = apply(self.state, command)
        self.files.append(self.state, [JournalEntry(self.state.version, state_file.encode_command(command))])

    def write_whole(self, state):
        self.state = state
        self.files.replace(state)

    def skip_a_command(self):
        self.write_whole(apply(self.state, self.command())[0])

    def restart_after_kill(self):
        self.files = JournaledStateWriter(self.path)
        return self.files.read()


def after_each_replaced_file(monkeypatch, action):
    original = state_file.replace_file

    def replace_file(*arguments, **options):
        original(*arguments, **options)
        action()

    monkeypatch.setattr(state_file, "replace_file", replace_file)


def test_a_worker_that_starts_between_the_new_journal_and_the_new_document_catches_up(tmp_path, monkeypatch):
    agent, followers = Agent(tmp_path), []
    after_each_replaced_file(monkeypatch, lambda: followers.append(StateFileFollower(tmp_path)))
    agent.skip_a_command()
    agent.append()
    assert [follower.state().version for follower in followers] == [0, 1]
    for follower in followers:
        follower.refresh()
        assert follower.state() == agent.state


def test_commands_after_the_same_whole_state_twice_are_read(tmp_path):
    agent = Agent(tmp_path)
    agent.write_whole(replace(agent.state))
    agent.append()
    assert StateFileFollower(tmp_path).state() == agent.state
    assert agent.restart_after_kill() == agent.state


def test_a_worker_drops_the_commands_that_a_restore_of_the_same_document_undid(tmp_path):
    agent = Agent(tmp_path)
    first, follower = agent.state, StateFileFollower(tmp_path)
    agent.append()
    follower.refresh()
    agent.write_whole(first)
    agent.append()
    follower.refresh()
    assert follower.state() == agent.state


def test_the_previous_document_is_not_continued_with_commands_of_a_later_whole_state(tmp_path, monkeypatch):
    agent = Agent(tmp_path)
    agent.append()
    before = agent.state
    agent.skip_a_command()
    agent.append()
    state_file.previous_of(agent.path).replace(agent.path)
    agent.state = agent.restart_after_kill()
    seen = [agent.state]
    after_each_replaced_file(monkeypatch, lambda: seen.append(StateFileFollower(tmp_path).state()))
    agent.append()
    assert seen == [before] * 3


@pytest.mark.parametrize("seed", range(8))
def test_workers_have_the_agents_state_in_any_interleaving(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(state_journal, "STATE_JOURNAL_BYTES_MIN", 2_000)
    chance, agent = random.Random(seed), Agent(tmp_path)
    followers, documents = [StateFileFollower(tmp_path) for _ in range(3)], [agent.state]

    def read_in_the_middle():
        if chance.random() < 0.2:
            followers[chance.randrange(3)] = StateFileFollower(tmp_path)
        elif chance.random() < 0.5:
            chance.choice(followers).refresh()

    after_each_replaced_file(monkeypatch, read_in_the_middle)
    for _ in range(100):
        match chance.randrange(10):
            case 0:
                agent.skip_a_command()
                documents.append(agent.state)
            case 1:
                agent.write_whole(chance.choice(documents[-2:]))
            case 2:
                assert agent.restart_after_kill() == agent.state
            case 3 | 4 | 5:
                follower = chance.choice(followers)
                follower.refresh()
                assert follower.state() == agent.state
            case _:
                agent.append()


def overwrite_last_bytes(path):
    with path.open("r+b") as file:
        file.seek(-5, 2)
        file.write(b"?")


@pytest.mark.parametrize("damage", [overwrite_last_bytes, lambda path: path.unlink()], ids=["damaged", "deleted"])
@pytest.mark.parametrize("name", [STATE_FILE, "state.journal"])
def test_the_agent_rewrites_a_state_file_that_was_lost(tmp_path, name, damage):
    first, _ = apply(ClusterState(), CreateAccount("a", account(1)))
    command = CreateAccount("b", account(2))
    second, _ = apply(first, command)
    mirror, errors = StateFileMirror(tmp_path), []

    def on_disk():
        return StateFileFollower(tmp_path).state() if (tmp_path / STATE_FILE).exists() else None

    assert not mirror.repair()
    mirror.start(errors.append)
    try:
        mirror.save(first)
        wait_until(lambda: on_disk() == first)
        mirror.save(second, state_file.encode_command(command))
        wait_until(lambda: on_disk() == second)
        assert not mirror.repair()
        damage(tmp_path / name)
        assert mirror.repair()
        assert on_disk() == second
    finally:
        mirror.close()
    assert errors == []
