"""Ways to be wrong that the simulator must notice: each takes back one thing that docs/internals/cluster.md hardens."""

from contextlib import contextmanager
from unittest.mock import patch

from app.adapters.raft import log, raft


def _sync_nothing(self):
    """S1: what was promised is not on the disk."""
    if len(self._pending) > 40:
        _sync(self)


_sync = log.Journal.sync


def _cut_always(self, entries):
    """S4: the rest of the log goes with every message, conflict or not."""
    core = self._core
    for command, index, term in entries:
        if index <= core.log.first:
            continue
        if core.log.entry(index) is not None:
            core.log.truncate_from(index)
        core.log.add(command, index, term)
    core.membership.refresh()


def _commit_unverified(self, peer, message):
    """S5: the leader's commit index is trusted for entries that were not compared."""
    _appended(self, peer, message)
    core = self._core
    if message["term"] == core.term:
        core.commit = max(core.commit, min(message["commit"], core.log.last))


_appended = raft.LogReplication.on_append


def _read_at_once(self, one):
    """S7: a leader believes that it still leads."""
    for waiter in one.waiters:
        if not waiter.done():
            waiter.set_result(self._core.applied)
    return True


def _apply_twice(self):
    """S9: what was applied is counted after the callbacks, and one of them fails."""
    _apply(self)
    if self.applied % 50 == 49:
        self.applied -= 1


_apply = raft.Raft.apply_committed


def _believe_rot(data, at):
    """S8: what does not verify is taken for a torn tail."""
    return True


MUTANTS = {
    "sync_nothing": (log.Journal, "sync", _sync_nothing),
    "cut_always": (raft.LogReplication, "_append_entries", _cut_always),
    "commit_unverified": (raft.LogReplication, "on_append", _commit_unverified),
    "read_at_once": (raft.ReadIndex, "_try_respond", _read_at_once),
    "apply_twice": (raft.Raft, "apply_committed", _apply_twice),
    "believe_rot": (log, "_is_torn_write", _believe_rot),
}


@contextmanager
def mutated(name):
    """The product with one thing wrong."""
    owner, attribute, wrong = MUTANTS[name]
    with patch.object(owner, attribute, wrong):
        yield
