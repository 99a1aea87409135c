"""`zapfs server` as an operator meets it: what it refuses, what it says, and how its processes end."""

import contextlib
import json
import os
import pty
import re
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.live_files import read_tree, remove_tree
from tests.support.ports import free_port
from tests.support.processes import masters
from tests.support.server import ROOT, START_SECONDS_MAX, Server, clean_environment, parents_of, pids_of_group
from tests.support.waiting import SECONDS_MAX, eventually
from tests.support.wire.signer import UNSIGNED, Credentials


def refused(data_dir: Path, *arguments: str, **environ: str) -> tuple[int, str]:
    """Exit code and standard error of a start that must be refused."""
    command = [sys.executable, "-m", "app.cli", "server", "--data-dir", str(data_dir)]
    binds = [] if "--s3-bind" in arguments else ["--s3-bind", "127.0.0.1:0"]
    binds += [] if "--admin-bind" in arguments else ["--admin-bind", "127.0.0.1:0"]
    done = subprocess.run(
        [*command, *binds, *arguments],
        cwd=ROOT,
        env=clean_environment(**environ),
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )
    assert done.stdout == ""
    return done.returncode, done.stderr


def is_free(port: int) -> bool:
    """Whether a server could listen on it now."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
            probe.listen()
        except OSError:
            return False
    return True


# --- what it refuses


def test_every_wrong_setting_is_listed_at_once_with_exit_code_2(tmp_path):
    code, text = refused(tmp_path / "data", "--workers", "none", ZAPFS_BACKLOG="-1", ZAPFS_COLOUR="red")
    assert code == 2
    assert len(text.splitlines()) == 3
    for name in ("--workers", "ZAPFS_BACKLOG", "ZAPFS_COLOUR"):
        assert name in text
    assert not (tmp_path / "data").exists()


def test_development_credentials_on_an_open_address_are_refused_with_exit_code_2(tmp_path):
    code, text = refused(tmp_path / "data", "--dev", "--s3-bind", "0.0.0.0:0")
    assert code == 2
    assert "loopback" in text


@pytest.mark.parametrize("where", ["/proc/zapfs", "/dev/null", "/dev/null/data"])
def test_a_data_directory_that_cannot_be_written_is_refused_in_one_line(where):
    code, text = refused(Path(where), "--dev")
    assert code == 1
    assert text.count("\n") == 1
    assert "data directory" in text


def test_a_directory_that_holds_something_else_is_refused_and_left_as_it_was(tmp_path):
    (tmp_path / "thesis.txt").write_text("precious")
    code, text = refused(tmp_path, "--dev")
    assert (code, text.count("\n")) == (2, 1)
    assert "not a ZapFS data directory" in text
    assert [path.name for path in tmp_path.iterdir()] == ["thesis.txt"]


@pytest.mark.parametrize(
    ("marker", "words"),
    [
        ('{"format": "zapfs", "version": 99}', "format 99"),
        ('{"format": "other"}', "not a ZapFS data directory"),
        ("{", "cannot be read"),
    ],
)
def test_a_marker_of_a_newer_release_or_another_program_is_refused(tmp_path, marker, words):
    (tmp_path / "zapfs.json").write_text(marker)
    code, text = refused(tmp_path, "--dev")
    assert (code, text.count("\n")) == (2, 1)
    assert words in text


def test_a_directory_of_an_older_release_is_marked_as_this_ones(own_server):
    server = own_server()
    server.stop()
    marker = server.data_dir / "zapfs.json"
    now = json.loads(marker.read_bytes())
    marker.write_text(json.dumps({**now, "version": 1}))
    server.start()
    assert json.loads(marker.read_bytes()) == now, "an older release would read what it does not know"


@pytest.mark.parametrize("role", ["manager", "metadata", "file"])
def test_cluster_node_without_required_settings_exits_with_2(tmp_path, role):
    secret = {"ZAPFS_CLUSTER_SECRET": "A" * 43 + "="}
    binds = ["--managers", "127.0.0.1:1", "--s3-bind", "127.0.0.1:0", "--blob-bind", "127.0.0.1:0"]
    binds += ["--ops-bind", "127.0.0.1:0"]
    named = ["--node-id", "one", *binds]
    lacking = [("node_id", {}, []), ("cluster_secret", {}, named)]
    lacking.append(("devices" if role == "file" else "iam_master_key", secret, named))
    for name, environ, arguments in lacking:
        server = Server(tmp_path / "data", dev=True, environment=environ)
        done = server.launch_raw([role, "--data-dir", str(tmp_path / "data"), *arguments])
        assert (done.returncode, done.stderr.count("\n")) == (2, 1), done.stderr
        assert done.stderr.startswith(f"zapfs: {name} is required")


def test_the_admin_command_finds_the_server_and_its_master_keys_by_the_data_directory(own_server, tmp_path):
    keys = tmp_path / "keys"
    keys.write_text("A" * 43 + "=\n")
    keys.chmod(0o600)
    server = own_server(workers=1, arguments=["--iam-master-key-file", str(keys)])
    command = [sys.executable, "-m", "app.cli", "admin", "account", "list", "--data-dir", str(server.data_dir)]
    listed = subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True, check=False)
    assert (listed.returncode, "root" in listed.stdout) == (0, True), listed.stderr
    server.stop()
    listed = subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True, check=False)
    assert (listed.returncode, "it is not running" in listed.stderr) == (3, True), listed.stderr


def test_a_data_directory_in_use_and_ports_in_use_are_refused_in_one_line(own_server, tmp_path):
    server = own_server()
    code, text = refused(server.data_dir, "--dev")
    assert (code, text.count("\n")) == (1, 1)
    assert "in use by another server" in text
    for flag, port in (("--s3-bind", server.s3_port), ("--admin-bind", server.admin_port)):
        code, text = refused(tmp_path / "other", "--dev", flag, f"127.0.0.1:{port}")
        assert (code, text.count("\n")) == (1, 1)
        assert f"127.0.0.1:{port}" in text
        assert flag in text
        assert "in use" in text
    assert server.client().list_buckets()["Buckets"] == []


def test_damaged_accounts_and_a_lost_master_key_are_refused_and_say_how_to_recover(own_server):
    server = own_server()
    server.create_account("alice")
    server.stop()
    state = server.data_dir / "cluster" / "state"
    whole = state.read_bytes()
    state.write_bytes(whole[:-1] + b"!")
    code, text = refused(server.data_dir, "--dev")
    assert code == 2
    assert "state.previous" in text
    state.unlink()
    assert refused(server.data_dir, "--dev")[0] == 2
    state.write_bytes(whole)
    key = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="
    code, text = refused(server.data_dir, "--dev", ZAPFS_IAM_MASTER_KEY=key)
    assert code == 2
    assert "another master key" in text
    server.start()
    assert "alice" in server.admin("account", "list")


def test_a_server_whose_directory_is_made_again_ends_and_leaves_the_new_one_alone(own_server):
    old = own_server(workers=1, arguments=["--gc-interval-s", "1"])
    remove_tree(old.data_dir)
    new = Server(old.data_dir, dev=True, workers=1)
    with new.start():
        new.client().create_bucket(Bucket="kept")
        new.client().put_object(Bucket="kept", Key="key", Body=b"x" * 100_000)
        assert old.process.wait(60) == 2
        new.stop()
        new.start()
        assert new.client().get_object(Bucket="kept", Key="key")["Body"].read() == b"x" * 100_000
    (line,) = [line for line in old.log_path.read_text().splitlines() if line.startswith("zapfs: data directory")]
    assert str(old.data_dir) in line


# --- root credentials


class FirstStart:
    """A server without given credentials, and what it printed on `out`."""

    def __init__(self, data_dir: Path, out: int, err: Path) -> None:
        self.server = Server(data_dir, s3_port=free_port(), admin_port=free_port())
        command = [sys.executable, "-m", "app.cli", "server", "--data-dir", str(data_dir), "--workers", "1"]
        command += ["--s3-bind", f"127.0.0.1:{self.server.s3_port}"]
        command += ["--admin-bind", f"127.0.0.1:{self.server.admin_port}"]
        with err.open("wb") as log:
            self.process = subprocess.Popen(command, cwd=ROOT, env=clean_environment(), stdout=out, stderr=log)

    def visible_to_others(self) -> bytes:
        """Command lines and environments of its processes."""
        seen = b""
        for pid in pids_of_group(self.process.pid):
            with contextlib.suppress(OSError):
                seen += Path(f"/proc/{pid}/cmdline").read_bytes() + Path(f"/proc/{pid}/environ").read_bytes()
        return seen

    def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(SECONDS_MAX) == 0


def credentials_in(text: str) -> Credentials:
    """The first key pair in lines NAME=VALUE."""
    access, secret = (re.search(rf"{name}=(\S+)", text) for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"))
    assert access is not None
    assert secret is not None
    return Credentials(access[1], secret[1])


def stored_bytes(directory: Path) -> bytes:
    return b"".join(read_tree(directory).values())


def test_generated_root_credentials_are_printed_once_on_a_terminal_and_never_stored(tmp_path):
    data, seen, printed = tmp_path / "data", b"", {}
    for turn in ("first", "second"):
        terminal, out = pty.openpty()
        os.set_blocking(terminal, False)
        text = bytearray()

        def reported(terminal=terminal, text=text) -> bool:
            with contextlib.suppress(BlockingIOError):
                text.extend(os.read(terminal, 1 << 16))
            return b"s3 ls" in text

        start = FirstStart(data, out, tmp_path / f"{turn}.err")
        try:
            assert eventually(reported, START_SECONDS_MAX), (tmp_path / f"{turn}.err").read_text()
            printed[turn] = text.decode()
            start.server.credentials = credentials_in(printed["first"])
            start.server.client().create_bucket(Bucket=f"bucket-{turn}")
            seen += start.visible_to_others()
        finally:
            start.stop()
            os.close(out)
            os.close(terminal)
    secret = start.server.credentials.secret_key
    assert secret not in printed["second"]
    assert secret.encode() not in seen + stored_bytes(tmp_path)
    assert (data / "secrets").stat().st_mode & 0o777 == 0o700
    assert (data / "secrets/master.key").stat().st_mode & 0o777 == 0o600


def test_generated_root_credentials_are_in_a_file_of_the_servers_user_where_a_log_would_keep_them(tmp_path):
    out, err, kept = tmp_path / "out", tmp_path / "err", tmp_path / "data/secrets/root-credentials"
    with out.open("wb") as log:
        start = FirstStart(tmp_path / "data", log.fileno(), err)
    try:
        assert eventually(lambda: "s3 ls" in out.read_text(), START_SECONDS_MAX), err.read_text()
        assert f"export $(sudo cat {kept})" in out.read_text()
        assert kept.stat().st_mode & 0o777 == 0o600
        start.server.credentials = credentials_in(kept.read_text())
        start.server.client().create_bucket(Bucket="first")
        seen = start.visible_to_others()
    finally:
        start.stop()
    kept.unlink()
    assert start.server.credentials.secret_key.encode() not in seen + stored_bytes(tmp_path)


def test_development_credentials_stop_working_when_the_server_starts_without_dev(own_server):
    server = own_server()
    server.stop()
    server.dev, server.credentials = False, Credentials("AKIAROOTROOTROOTROOT", "a-secret-of-the-operator")
    server.start()
    assert server.client().list_buckets()["Buckets"] == []
    response = Server(server.data_dir, s3_port=server.s3_port).raw().call("GET", "/")
    assert (response.status, response.code) == (403, "InvalidAccessKeyId")


# --- processes


def test_the_front_door_leads_a_process_group_of_its_own_with_every_process_in_it(tmp_path):
    server = Server(tmp_path / "data", dev=True, workers=2)
    server.s3_port, server.admin_port = free_port(), free_port()
    process = subprocess.Popen(
        server.command(), cwd=ROOT, env=clean_environment(), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    )
    try:
        assert process.stdout is not None
        assert "is ready" in process.stdout.readline().decode()
        assert os.getpgid(process.pid) == process.pid
        # The supervisor, two masters, two data workers and one manager.
        assert eventually(lambda: len(pids_of_group(process.pid)) == 6)
    finally:
        process.send_signal(signal.SIGTERM)
        assert process.wait(SECONDS_MAX) == 0


@pytest.mark.parametrize("whom", ["front door", "group"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_a_stop_lets_a_request_under_way_finish_and_exits_with_code_0(own_server, whom, number):
    server = own_server()
    server.client().create_bucket(Bucket="drained")
    raw = server.raw()
    body = os.urandom(1 << 20)
    with raw.connect() as connection:
        head = raw.head("PUT", "/drained/key", {"content-length": str(len(body)), "expect": "100-continue"}, UNSIGNED)
        connection.send_head("PUT", "/drained/key", head)
        assert connection.interim() == 100  # a worker has accepted the request
        connection.send(body[: 1 << 19])
        process = server.process
        (os.kill if whom == "front door" else os.killpg)(process.pid, number)
        time.sleep(0.7)
        assert process.poll() is None
        connection.send(body[1 << 19 :])
        assert connection.answer("PUT").status == 200
    assert process.wait(SECONDS_MAX) == 0
    assert pids_of_group(process.pid) == []
    server.start()
    assert server.client().get_object(Bucket="drained", Key="key")["Body"].read() == body


def test_a_download_that_a_stop_cuts_off_is_logged(tmp_path):
    with Server(tmp_path / "data", dev=True, environment={"ZAPFS_SHUTDOWN_TIMEOUT_S": "2"}) as server:
        client = server.client()
        client.create_bucket(Bucket="bucket")
        client.put_object(Bucket="bucket", Key="key", Body=bytes(40 << 20))
        with contextlib.closing(client.get_object(Bucket="bucket", Key="key")["Body"]):
            server.stop()
        assert '"operation":"GetObject"' in server.log_path.read_text()


def test_a_second_signal_does_not_wait_for_requests(own_server):
    server = own_server()
    server.client().create_bucket(Bucket="hurried")
    raw = server.raw()
    with raw.connect() as connection:
        head = raw.head("PUT", "/hurried/key", {"content-length": "1000", "expect": "100-continue"})
        connection.send_head("PUT", "/hurried/key", head)
        assert connection.interim() == 100  # a worker has accepted the request
        process = server.process
        process.send_signal(signal.SIGTERM)
        assert eventually(lambda: is_free(server.admin_port))  # signals before the drain count as one
        connection.send(b"x" * 10)
        begun = time.monotonic()
        process.send_signal(signal.SIGTERM)
        assert process.wait(SECONDS_MAX) == 0
        assert time.monotonic() - begun < 15  # a drain would wait 30 s for the body
    assert pids_of_group(process.pid) == []


def test_killing_the_front_door_ends_its_children_and_frees_ports_and_directory(own_server):
    server = own_server()
    group = server.process.pid
    os.kill(group, signal.SIGKILL)
    server.process.wait(SECONDS_MAX)
    assert eventually(lambda: pids_of_group(group) == [])
    for port in (server.s3_port, server.admin_port):
        assert eventually(lambda port=port: is_free(port))
    server.process = None
    server.start()
    assert server.client().list_buckets()["Buckets"] == []


@pytest.mark.parametrize("which", [0, 1])
def test_a_master_that_dies_stops_the_whole_server_with_an_error(own_server, which):
    server = own_server()
    process, group = server.process, server.process.pid
    os.kill(sorted(masters(server))[which], signal.SIGKILL)
    assert process.wait(SECONDS_MAX) == 1
    assert pids_of_group(group) == []
    assert "was killed by signal 9" in server.log_tail()


def test_a_worker_that_dies_is_replaced_and_the_server_serves_on(own_server):
    server = own_server()
    assert eventually(lambda: len(server.worker_pids()) == 3)  # the server is ready with one of its two data workers
    before = set(server.worker_pids())
    for pid in before:
        os.kill(pid, signal.SIGKILL)
    assert eventually(lambda: len(set(server.worker_pids()) - before) == len(before))
    assert eventually(lambda: server.admin_get("/ready")[0] == 200)
    assert server.client().list_buckets()["Buckets"] == []


def test_workers_that_all_exit_at_once_leave_the_log_of_the_database_in_place(own_server):
    server = own_server(workers=1)
    server.client().create_bucket(Bucket="before")
    log = server.data_dir / "metadata/zapfs.db-wal"
    workers = server.worker_pids()
    parents = set(parents_of(workers).values())
    with log.open("rb") as opened:
        for pid in parents:
            os.kill(pid, signal.SIGSTOP)  # so that no replacement opens the database meanwhile
        for pid in workers:
            os.kill(pid, signal.SIGTERM)
            assert eventually(lambda pid=pid: pid not in server.pids())
        for pid in parents:
            os.kill(pid, signal.SIGCONT)
        assert os.fstat(opened.fileno()).st_nlink == 1
    server.client().create_bucket(Bucket="after")
    server.stop()
    assert not log.exists()
    assert not (server.data_dir / "set-aside").exists()
    assert [bucket["Name"] for bucket in server.start().client().list_buckets()["Buckets"]] == ["after", "before"]


def test_health_command_succeeds_while_server_runs(own_server):
    server = own_server()
    asked = server.launch_raw(["health", "--data-dir", str(server.data_dir)])
    assert (asked.returncode, asked.stdout, asked.stderr) == (0, "ready\n", "")
    server.stop()
    assert server.launch_raw(["health", "--data-dir", str(server.data_dir)]).returncode == 1
