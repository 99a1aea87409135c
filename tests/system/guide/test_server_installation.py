"""The guide's server is installed with four disks and HTTPS, and replaces and adds a disk. tests/rollout runs the steps
that need apt, systemd or block devices."""

import os
import signal
import subprocess
from contextlib import contextmanager
from functools import partial

from app.cli.serve.role_processes import is_ready
from tests.support.guide.chapters import Chapter
from tests.support.guide.machines import MachineTerminal, run_until_shown, unmounting, workstation
from tests.support.server import ROOT, START_SECONDS_MAX, ZAPFS, clean_environment
from tests.support.waiting import wait_until


@contextmanager
def service(shell):
    """In place of the unit."""
    command = [*ZAPFS, "server", "--workers", "1", "--config", shell.translate("/etc/zapfs/server.toml")]
    log = shell.root / "server.log"
    with (
        log.open("wb") as file,
        subprocess.Popen(command, env=clean_environment(), stdout=file, stderr=file, process_group=0) as process,
    ):
        try:
            wait_until(lambda: is_ready(("127.0.0.1", 8060)), START_SECONDS_MAX, describe=log.read_text)
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def wait_for(shell, *texts):
    def is_shown():
        status = shell("zapfs admin status")
        return all(text in status for text in texts)

    wait_until(is_shown, 3 * START_SECONDS_MAX, interval_s=2)


def replace_and_add_disks(shell):
    chapter = Chapter("replace.md")
    chapter.run("unmount", shell)
    wait_for(shell, "disk_down", "any one disk may fail")
    chapter.run("server-check", partial(shell, exit_code=1))
    shell.mount("b")
    assert "disk_down" not in chapter.run("server-replace", shell)
    run_until_shown(chapter, "server-status", shell)
    shell.mount("e")
    chapter.run("server-add", shell)
    chapter.assert_all_ran(
        except_for=tuple(name for name in chapter.steps if not name.startswith(("server-", "unmount")))
    )


def test_server_is_installed_with_https_and_replaces_a_disk(tmp_path):
    chapter, shell = Chapter("server.md"), MachineTerminal(tmp_path / "server")
    (shell.root / "etc/zapfs/server.toml").write_text(
        shell.translate((ROOT / "deploy/systemd/server.toml").read_text())
    )
    with unmounting(tmp_path):
        for letter in "abcd":
            shell.mount(letter)
            shell(f"mkdir /disks/{letter}/zapfs")
        for step in ("devices", "certificate", "https", "environment"):
            chapter.run(step, shell)
        assert shell("unset ZAPFS_CONFIG; . ~/.profile; printf %s $ZAPFS_CONFIG") == "/etc/zapfs/server.toml"
        with service(shell):
            run_until_shown(chapter, "status", shell)
            desk = workstation(tmp_path / "workstation", chapter.run("secrets", shell), shell)
            chapter.run("forget", shell)
            chapter.run("client", desk)
            chapter.assert_all_ran(except_for=("package", "disk", "start"))
            desk("aws --endpoint-url https://localhost s3 cp /usr/bin/bash s3://first/")
            replace_and_add_disks(shell)
            desk("aws --endpoint-url https://localhost s3 cp s3://first/bash - | cmp - /usr/bin/bash")
