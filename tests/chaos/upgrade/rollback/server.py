"""A server with four disks goes from the latest release to today's, back, forward again, and is finalized."""

import json
import shutil
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from tests.chaos.node_cluster import say
from tests.chaos.upgrade.balancer import Balancer
from tests.chaos.upgrade.rollback import checks
from tests.chaos.upgrade.rollback.contents import NEW_ROUTES, Contents, new_contents
from tests.chaos.upgrade.rollback.servers import devices_of, restored_server, server_with_disks
from tests.support.backup.backups import zapfs, zapfs_json
from tests.support.server import ZAPFS, Server
from tests.support.sites.real_sites import now_ms
from tests.support.wire.signer import Credentials

_ROOT = Credentials("AKROLLBACK000000", "secret-of-the-rollback-0123456789abcdef")
_SETTINGS = {
    "ZAPFS_COMPRESSION": "zstd",
    "ZAPFS_GC_GRACE_S": "1",
    "ZAPFS_GC_INTERVAL_S": "1",
    "ZAPFS_ACCESS_LOG_INTERVAL_S": "1",
}


def run(root: Path, old: Sequence[str]) -> None:
    with new_contents(root) as contents, server_with_disks(root / "server", old, _ROOT) as server:
        server.environment |= _SETTINGS | {"ZAPFS_NOTIFICATION_TARGETS": contents.notification_target}
        server.start().keeps_ports = True
        addresses = (server.host, server.s3_port), (server.host, server.admin_port)
        with closing(Balancer([addresses]).start()) as balancer:
            _Scenario(root, old, server, contents, checks.Clients(balancer.endpoint, server, 1)).run()


def _assert_clean(server: Server) -> None:
    checked = server.fsck()
    assert checked.returncode == 0, checked.stdout + checked.stderr
    assert checks.logged_errors(server.log_path) == []


def _restart(server: Server, program: Sequence[str]) -> None:
    if server.alive():
        server.stop()
    server.zapfs = program
    server.start()


class _Scenario:
    """The server first runs the release `old`."""

    def __init__(
        self, root: Path, old: Sequence[str], server: Server, contents: Contents, clients: checks.Clients
    ) -> None:
        self._old = old
        self._server = server
        self._contents = contents
        self._clients = clients
        self._destination = root / "backups"
        self._recovery_file = root / "recovery.toml"

    def run(self) -> None:
        for step in (self._begin, self._upgrade, self._roll_back, self._upgrade_again, self._finalize):
            step()
            say(f"passed: {step.__name__.strip('_').replace('_', ' ')}")
        say(self._clients.describe())

    def _begin(self) -> None:
        with self._clients.running():
            self._use("old")
        self._back_up()
        zapfs(self._server, "backup", "recovery-file", self._recovery_file, self._destination)
        with self._restored(self._old):
            pass

    def _upgrade(self) -> None:
        began_ms, old_routes = now_ms(), checks.changing_routes(self._server)
        self._change_to(ZAPFS, "new")
        assert checks.changing_routes(self._server) - old_routes == NEW_ROUTES
        status = checks.assert_unfinalized(self._server)
        assert began_ms <= status["finalizes_ms"] - checks.SEVEN_DAYS_MS, status
        assert json.loads(self._server.admin("upgrade", "--hold", "--json"))["held"]
        self._back_up()
        with self._restored(self._old) as copy:
            zapfs(copy, "backup", "verify", "--recovery-file", self._recovery_file)
            self._roll_back_a_copy(copy)

    def _roll_back_a_copy(self, copy: Server) -> None:
        """What the server itself cannot show: a clean stop, the seven days, and the loss of the database."""
        copy.admin("gc", "resume")  # ends the review of the restore, which begins the days again too
        _restart(copy, ZAPFS)
        copy.admin("upgrade", "--resume")
        due_ms = checks.assert_unfinalized(copy)["finalizes_ms"]
        checkpoint = zapfs_json(copy, "checkpoint", "create")["result"]
        copy.stop()
        copy.zapfs = self._old
        _assert_clean(copy)
        copy.start()
        rolled_back_ms = now_ms()
        _restart(copy, ZAPFS)
        assert checks.assert_unfinalized(copy)["finalizes_ms"] >= rolled_back_ms + checks.SEVEN_DAYS_MS > due_ms
        copy.stop()
        shutil.rmtree(copy.data_dir)
        _restart(copy, self._old)  # from a standby
        self._verify(copy)
        copy.stop()
        # The exit code depends on whether access logs were written since.
        restored = copy.launch_raw(["checkpoint", "restore", checkpoint["name"]], timeout_s=100)
        assert f"restored checkpoint {checkpoint['name']}" in restored.stdout, restored
        assert "objects whose data is gone: 0" in restored.stdout, restored
        self._verify(copy.start())

    def _roll_back(self) -> None:
        self._change_to(self._old, "back", by_kill=True)
        checks.assert_old_release(self._server)
        zapfs(self._server, "checkpoint", "verify")
        _assert_clean(self._server)
        self._back_up()
        with self._restored(self._old):
            pass

    def _upgrade_again(self) -> None:
        self._change_to(ZAPFS, "again")
        assert checks.assert_unfinalized(self._server)["held"]
        self._back_up()
        with self._restored(ZAPFS) as copy:
            checks.assert_unfinalized(copy)

    def _finalize(self) -> None:
        server = self._server
        self._contents.begin_work(server)
        with self._clients.running(may_fail=True):
            server.admin("upgrade", "--finalize")
            server.kill()
            self._contents.accept_events()
            self._assert_old_release_refuses()
            server.start()
            checks.assert_finalized(server)
            self._take_over("final")
        self._back_up()
        with self._restored(ZAPFS) as copy:
            checks.assert_finalized(copy)
        self._contents.await_work(server)
        server.stop()
        self._assert_old_release_refuses()
        _assert_clean(server)
        shutil.rmtree(server.data_dir)
        self._assert_old_release_refuses()  # although it would start from a standby

    # --- steps of several states

    def _change_to(self, program: Sequence[str], state: str, *, by_kill: bool = False) -> None:
        server = self._server
        with self._clients.running(may_fail=by_kill):
            self._contents.begin_work(server)
            if by_kill:
                server.kill()
            else:
                server.stop()
            self._contents.accept_events()
            _restart(server, program)
            self._take_over(state)

    def _take_over(self, state: str) -> None:
        self._contents.verify(self._server)
        checks.assert_admin_api_answers(self._server)
        self._use(state)

    def _use(self, state: str) -> None:
        self._contents.extend(self._server, state)
        self._contents.record(self._server)
        zapfs(self._server, "checkpoint", "create")

    def _back_up(self) -> None:
        zapfs(self._server, "backup", "create", self._destination)

    @contextmanager
    def _restored(self, program: Sequence[str]) -> Iterator[Server]:
        with restored_server(program, _ROOT, self._recovery_file) as copy:
            self._verify(copy)
            yield copy

    def _verify(self, copy: Server) -> None:
        self._contents.verify(copy)
        assert self._clients.stored(copy) == self._clients.stored(self._server)

    def _assert_old_release_refuses(self) -> None:
        server = self._server
        server.zapfs = self._old
        with checks.changing_nothing(server.data_dir, *devices_of(server)):
            done = server.launch_raw(server.command()[len(self._old) :], timeout_s=90)
        server.zapfs = ZAPFS
        assert done.returncode == 2, done
        assert "later release" in done.stderr, done
