"""The commands of docs/guide/try.md, with the real Makefile and on the default ports."""

import contextlib
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.guide.chapters import GUIDE, Chapter
from tests.support.guide.terminal import Terminal
from tests.support.server import ROOT, START_SECONDS_MAX, STOP_SECONDS_MAX, parents_of, pids_of_group
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(600)


def children_of(parent: int) -> list[int]:
    pids = [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit()]
    return [pid for pid, found in parents_of(pids).items() if found == parent]


@contextlib.contextmanager
def foreground_server(chapter: Chapter, terminal: Terminal) -> Iterator[None]:
    """Runs the step `start`, and ends it with Ctrl-C."""
    log, step = terminal.home / "log", chapter.steps["start"]
    # The test must not install anything into the environment that it runs in.
    command = [*step.script.split(), "--assume-old=.venv/.installed-run"]
    with log.open("w") as output:
        process = subprocess.Popen(
            command, cwd=terminal.home, env=terminal.variables, stdout=output, stderr=output, process_group=0
        )
    try:
        wait_until(lambda: "Try:" in log.read_text(), START_SECONDS_MAX, describe=log.read_text)
        chapter.run("start", lambda _: log.read_text())
        yield
        (server,) = children_of(process.pid)
        os.killpg(server, signal.SIGINT)  # the server leads a group of its own, which it makes a terminal's foreground
        assert process.wait(STOP_SECONDS_MAX) == 0, log.read_text()
        assert pids_of_group(server) == []
    finally:
        for group in (*children_of(process.pid), process.pid):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(group, signal.SIGKILL)
        process.wait()


def test_trial_server_stores_an_object_and_keeps_it_after_ctrl_c(tmp_path):
    chapter, terminal = Chapter("try.md"), Terminal(tmp_path)
    for name in ("Makefile", ".venv"):
        (tmp_path / name).symlink_to(ROOT / name)
    with foreground_server(chapter, terminal):
        for name in ("connect", "upload", "read", "check"):
            chapter.run(name, terminal)
        assert "Sign in" in terminal("curl --silent --location http://127.0.0.1:8060/")
    with foreground_server(chapter, terminal):
        chapter.run("read", terminal)
    directories = re.findall(r"^\| `(data/\w+)`", (GUIDE / "try.md").read_text(), re.MULTILINE)
    assert directories
    assert [name for name in directories if not (tmp_path / name).is_dir()] == []
    chapter.run("discard", terminal)
    chapter.assert_all_ran()
