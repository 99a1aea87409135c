"""`python -m app.cli.node.sole_voter DIR` makes a stopped node the only manager and database member.

The node runs it at its start, after `zapfs node continue-alone`, until it has succeeded. Each step can be repeated.
"""

import os
import sys
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from app.adapters.cluster import state_file
from app.adapters.cluster.local import StateFileFollower
from app.adapters.cluster.state_machine import ControlStateMachine
from app.adapters.galera.directory import MemberDirectory
from app.adapters.raft import RaftError, StartMode, log
from app.cli.output import print_error
from app.config.settings import resolve_settings
from app.core.cluster import ClusterState
from app.core.cluster.lone_survivor import with_only_voter
from app.core.cluster.machines import RAFT_PORT, Machine, Roster
from app.core.database_ballots import FORCED_GENERATIONS
from app.core.database_members import Data, MemberLineage
from app.core.errors import Corrupt, Missing, StoreError
from app.operations.node.data_dir import DataDir
from app.operations.node.node_directory import NodeDirectory
from app.runtime.durable_files import delete_durably


def main(root: Path) -> int:
    """Returns the exit code."""
    directory = NodeDirectory(root)
    try:
        record = directory.read_record()
        roster = directory.read_roster()
        own = roster.with_key(record.public_key)
        assert own is not None
        _branch_database(root)
        directory.write_record(replace(record, needs_pause=True))
        directory.write_roster(_rewrite_log(root, own, roster))
        delete_durably(directory.alone_file)
    except (StoreError, RaftError, OSError) as error:
        print_error(str(error))
        return 1
    return 0


def member_directory(root: Path) -> MemberDirectory:
    """Raises SettingsError."""
    settings = resolve_settings({}, {}, root / "database.toml")
    return MemberDirectory(settings.data_dir, settings.database_dir or settings.data_dir / "mysql")


def _branch_database(root: Path) -> None:
    """Galera never merges two branches, and a member of an older generation stops when it sees this one."""
    directory = member_directory(root)
    data, old = directory.examine()
    if data is not Data.INTACT:
        raise Corrupt(f"the database in {directory.data} is {data}")
    branch = os.urandom(8).hex()
    generation = old.generation + FORCED_GENERATIONS
    directory.write_ballot(None)  # a single member needs none
    directory.complete(MemberLineage(old.database_id, branch, generation, old.branch, is_alone=True))


def _rewrite_log(root: Path, own: Machine, saved: Roster) -> Roster:
    """Replace the log with a snapshot, in one atomic write. The next start discards the journal before it."""
    with closing(log.DirectoryDisk(root / "manager" / "raft")) as disk:
        journal, snapshot = log.open_log(disk, _fail, StartMode.RESUME, {})
        state = max((_replay(journal, snapshot), *_copies(root)), key=lambda state: state.version)
        roster = max((saved, state.roster), key=lambda roster: roster.revision)
        others = {*state.managers, *(voter.manager for voter in roster.voters), *roster.former_managers}
        log.Incarnations(disk, os.urandom).refuse(others - {own.manager})
        state = with_only_voter(replace(state, roster=roster), own)
        term = journal.getCurrentTerm() + 1
        journal.setCurrentTerm(term, None)
        members = {own.manager: own.at(RAFT_PORT)}
        replacement = log.RaftSnapshot(journal.last + 1, term, members, state_file.StateCodec().encode(state))
        disk.replace(log.SNAPSHOT_NAME, log.encode_snapshot(replacement))
    return state.roster


def _replay(journal: log.Journal, snapshot: log.RaftSnapshot | None) -> ClusterState:
    """All entries count, because the lost majority may have acknowledged any of them."""
    machine = ControlStateMachine(_fail)
    if snapshot is not None:
        machine.restore(snapshot.state)
    for command, index, _ in journal[:]:
        if command[:1] == log.COMMAND_ENTRY and index > (snapshot.index if snapshot else 0):
            machine.apply(command[1:])
    return machine.state()


def _copies(root: Path) -> list[ClusterState]:
    """The other roles may have followed a manager that was ahead of this one."""
    found = []
    for role in ("gateway", "file"):
        with suppress(Missing, Corrupt):  # the log is complete without them
            found.append(StateFileFollower(DataDir(root / role).cluster).state())
    return found


def _fail(reason: str) -> NoReturn:
    raise Corrupt(reason)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
