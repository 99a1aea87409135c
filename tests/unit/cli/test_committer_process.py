"""When the supervisor replaces or kills a committer. The process and the clock are stand-ins."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from app.cli.serve import committer_process
from app.cli.serve.committer_process import CommitterProcess
from app.core.errors import Unavailable
from app.core.limits import COMMITTER_HEARTBEATS_MISSED_MAX


class Watched(CommitterProcess):
    """Starts nothing. `starts`: the second of each start. `exit_code`: of every process, None while they run."""

    def __init__(self):
        super().__init__(Mock(), -1, Mock())
        self.now, self.starts, self.exit_code, self.is_beating = 1000, [], None, True

    def _launch(self):
        self.starts.append(self.now - 1000)
        self.process = Mock(poll=lambda: self.exit_code)

    def _has_heartbeat(self):
        return self.is_beating

    def run_for(self, seconds):
        for _ in range(seconds):
            self.check(may_start=True)
            self.now += 1


@pytest.fixture
def watched(monkeypatch):
    watched = Watched()
    monkeypatch.setattr(committer_process, "time", SimpleNamespace(monotonic=lambda: watched.now))
    monkeypatch.setattr(committer_process, "_installation", Mock())
    monkeypatch.setattr(committer_process, "waits_for_disk", lambda _: False)
    return watched


def test_pause_before_a_replacement_doubles_while_committers_fail(watched):
    watched.exit_code = 1
    watched.run_for(200)
    assert watched.starts == [0, 1, 3, 6, 11, 20, 37, 70, 131, 192]


def test_committer_is_not_replaced_by_another_release(watched, capsys):
    committer_process._installation.require_unchanged.side_effect = Unavailable("the installation has changed")
    watched.exit_code = -9
    watched.run_for(100)
    assert (watched.starts, capsys.readouterr().err.count("is not replaced")) == ([0], 1)


def test_silent_committer_is_killed_unless_it_waits_for_a_disk_or_the_machine_was_paused(watched, monkeypatch):
    watched.run_for(2)
    watched.is_beating = False
    watched.now += 3600
    watched.run_for(1)
    with monkeypatch.context() as stalled:
        stalled.setattr(committer_process, "waits_for_disk", lambda _: True)
        watched.run_for(100)
    watched.run_for(COMMITTER_HEARTBEATS_MISSED_MAX - 1)
    watched.process.kill.assert_not_called()
    watched.run_for(1)
    watched.process.kill.assert_called_once()


@pytest.mark.parametrize(("share", "seconds"), [(1, COMMITTER_HEARTBEATS_MISSED_MAX), (0.125, 25)])
def test_silence_counts_only_while_a_runnable_committer_has_a_processor(watched, monkeypatch, share, seconds):
    monkeypatch.setattr(committer_process, "runnable_cpu_seconds", lambda _: share * watched.now)
    watched.run_for(2)
    watched.is_beating = False
    watched.run_for(seconds - 1)
    watched.process.kill.assert_not_called()
    watched.run_for(1)
    watched.process.kill.assert_called_once()
