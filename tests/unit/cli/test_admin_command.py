"""`zapfs admin` itself: whom it asks as whom, its exit codes, its tables, and waiting for a cluster's work."""

import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from threading import Thread

import pytest

from app.api.admin.probes import ProbeApplication
from app.cli import main, output
from app.cli.admin.client import with_scheme
from app.cli.admin.commands import ADMIN_COMMANDS, SINGLE_COMMANDS
from app.cli.admin.overview import TASKS
from app.cli.command import build_parser
from app.cli.output import ProgressDisplay, format_fields, format_table
from tests.support.waiting import SECONDS_MAX, wait_until

PROFILE = '[home]\nendpoint = "http://127.0.0.1:1"\naccess_key = "AK"\nsecret_key = "s"\n'


def profiles(path, text, mode=0o600):
    path.write_text(text)
    path.chmod(mode)
    return str(path)


@pytest.fixture(autouse=True)
def nothing_set(monkeypatch):
    for name in ("ENDPOINT", "PROFILE", "TOKEN", "ACCESS_KEY", "SECRET_KEY"):
        monkeypatch.delenv(f"ZAPFS_{name}", raising=False)


def test_unreachable_server_exits_with_3(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("ZAPFS_PROFILES", profiles(tmp_path / "p.toml", PROFILE))
    assert main(["admin", "user", "list", "--profile", "home"]) == 3
    assert "http://127.0.0.1:1 is unreachable" in capsys.readouterr().err


def test_connection_error_suggests_endpoint_if_none_was_given(monkeypatch, capsys):
    monkeypatch.setenv("ZAPFS_TOKEN", "any")
    monkeypatch.setenv("ZAPFS_ENDPOINT", "http://127.0.0.1:1")
    assert main(["admin", "user", "list"]) == 3
    assert "--endpoint" in capsys.readouterr().err
    assert main(["admin", "user", "list", "--endpoint", "http://127.0.0.1:1"]) == 3
    assert "--endpoint" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "meant"),
    [
        (["server", "--datadir", "data"], "--data-dir"),
        (["server", "--s3bind=127.0.0.1:1"], "--s3-bind"),
        (["admin", "account", "create", "alice", "--endpiont", "http://127.0.0.1:1"], "--endpoint"),
    ],
)
def test_unknown_flag_suggests_similar_flag(capsys, words, meant):
    with pytest.raises(SystemExit, match="2"):
        main(words)
    assert f"(did you mean {meant}?)" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("sever", "unknown command 'sever' (did you mean `zapfs server`"),
        ("user list", "(did you mean `zapfs admin user`?)"),
        ("admin Buckets list", "(did you mean `zapfs admin bucket`"),
        ("admin user craete ann", "(did you mean `zapfs admin user create`"),
        ("admin user unbond ann", "(did you mean `zapfs admin user delete-boundary`"),  # an old name
        ("admin cluster manager lst", "(did you mean `zapfs admin cluster manager list`?)"),
        ("backup verfy", "(did you mean `zapfs backup verify`?)"),
        ("admin zzz", "unknown command 'zzz'. `zapfs admin --help` lists the commands"),
        ("help", "(did you mean `zapfs --help`?)"),
        ("--verison", "(did you mean --version?)"),
        ("admin --endpoint 127.0.0.1:1 status", "not --endpoint. Options go after the complete command"),
    ],
)
def test_mistyped_command_exits_with_2_and_a_suggestion(capsys, line, expected):
    with pytest.raises(SystemExit, match="2"):
        main(line.split())
    assert expected in capsys.readouterr().err


def test_admin_help_lists_each_command_once_and_its_examples_parse(capsys):
    with pytest.raises(SystemExit, match="0"):
        main(["admin", "--help"])
    text, parser = capsys.readouterr().out, build_parser()
    assert sorted(re.findall(r"^  (\w[\w-]+)  ", text, re.MULTILINE)) == sorted([*ADMIN_COMMANDS, *SINGLE_COMMANDS])
    for task in TASKS:
        assert f"\n{task.title}:\n" in text
        for example in task.examples:
            assert f"$ zapfs admin {example}\n" in text
            assert parser.parse_args(["admin", *example.split()]).subject in task.names


@pytest.mark.parametrize(
    ("endpoint", "scheme"),
    [
        ("localhost:8060", "http://"),
        ("127.0.0.2:8060/", "http://"),
        ("[::1]:8060", "http://"),
        ("192.0.2.1:8060", "https://"),
        ("zapfs.example.com", "https://"),
        ("localhost.example.com:8060", "https://"),
        ("127.0.0.1.example.com:8060", "https://"),
        ("http://zapfs.example.com:8060", ""),
        ("https://localhost:8060", ""),
    ],
)
def test_endpoint_without_scheme_uses_https_unless_it_is_loopback(endpoint, scheme):
    assert with_scheme(endpoint) == scheme + endpoint


@pytest.mark.parametrize("endpoint", [":8060", "::1:8060", "http:/localhost:8060", "localhost:port"])
def test_malformed_endpoint_is_rejected(endpoint):
    with pytest.raises(ValueError, match="the endpoint must be HOST:PORT"):
        with_scheme(endpoint)


@pytest.mark.parametrize("scheme", ["", "https://"])
def test_endpoint_with_credentials_is_rejected_without_showing_them(scheme):
    with pytest.raises(ValueError, match="must not contain credentials") as caught:
        with_scheme(f"{scheme}user:sesame@127.0.0.1:1")
    assert "sesame" not in str(caught.value)


def test_flag_and_variable_accept_an_endpoint_without_scheme(monkeypatch, capsys):
    monkeypatch.setenv("ZAPFS_TOKEN", "any")
    with socket.socket() as reserved:  # bound but not listening, so connections are refused
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        assert main(["admin", "user", "list", "--endpoint", address]) == 3
        monkeypatch.setenv("ZAPFS_ENDPOINT", address)
        assert main(["admin", "user", "list"]) == 3
    assert capsys.readouterr().err.count(f"zapfs: http://{address} ") == 2


@pytest.mark.parametrize(
    ("text", "mode", "words"),
    [
        (PROFILE, 0o640, "chmod 600"),
        (PROFILE.replace("home", "work"), 0o600, "profile home does not exist"),
        (PROFILE.replace('secret_key = "s"\n', ""), 0o600, "must be set together"),
        (PROFILE + "port = 1\n", 0o600, "port is an unknown key, or its value is not a string"),
        ("[", 0o600, "is not TOML"),
    ],
)
def test_a_profile_that_is_not_to_be_used_is_refused(tmp_path, monkeypatch, capsys, text, mode, words):
    monkeypatch.setenv("ZAPFS_PROFILES", profiles(tmp_path / "p.toml", text, mode))
    assert main(["admin", "user", "list", "--profile", "home"]) == 1
    assert words in capsys.readouterr().err


def test_invalid_policy_file_is_usage_error(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("ZAPFS_TOKEN", "any")
    (tmp_path / "bad.json").write_text("{")
    assert main(["admin", "policy", "create", "readers", str(tmp_path / "bad.json")]) == 2
    assert "is not JSON" in capsys.readouterr().err


def test_a_backup_overwrites_no_file(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("ZAPFS_TOKEN", "any")
    (tmp_path / "kept").write_text("kept")
    assert main(["admin", "backup", str(tmp_path / "kept")]) == 2
    assert "File exists" in capsys.readouterr().err
    assert main(["admin", "backup", str(tmp_path / "new"), "--endpoint", "http://127.0.0.1:1"]) == 3
    assert [one.name for one in tmp_path.iterdir()] == ["kept"]


@pytest.mark.parametrize("endpoint", ["127.0.0.1:port", "ftp://a", "http://", "http://127.0.0.1:port", "http://a:0"])
def test_invalid_endpoint_is_usage_error(monkeypatch, capsys, endpoint):
    monkeypatch.setenv("ZAPFS_TOKEN", "any")
    assert main(["admin", "user", "list", "--endpoint", endpoint]) == 2
    assert len(capsys.readouterr().err.splitlines()) == 1


@pytest.mark.parametrize("words", [["limit", "set", "bucket"], ["limit", "show", "all", "photos"]])
def test_limit_command_without_valid_scope_exits_with_2(monkeypatch, capsys, words):
    monkeypatch.setenv("ZAPFS_TOKEN", "any")
    assert main(["admin", *words, "--endpoint", "http://127.0.0.1:1"]) == 2
    assert "invalid arguments" in capsys.readouterr().err


def test_a_kind_that_has_no_limits_is_refused_with_those_that_do(capsys):
    with pytest.raises(SystemExit) as ended:
        main(["admin", "limit", "delete", "user", "mia"])
    assert ended.value.code == 2
    # Whether argparse quotes the choices depends on the patch release of Python.
    assert "choose from account, bucket, all" in capsys.readouterr().err.replace("'", "")


def test_half_a_key_is_refused_and_a_token_no_header_takes_is_not_shown(monkeypatch, capsys):
    monkeypatch.setenv("ZAPFS_ACCESS_KEY", "AK")
    assert main(["admin", "user", "list"]) == 1
    assert "must be set together" in capsys.readouterr().err
    monkeypatch.setenv("ZAPFS_TOKEN", "secret\ntoken")
    assert main(["admin", "user", "list"]) == 2
    assert "secret" not in capsys.readouterr().err


@pytest.fixture
def listener():
    with closing(socket.create_server(("127.0.0.1", 0))) as made:
        yield made


def address(listener):
    return f"http://127.0.0.1:{listener.getsockname()[1]}"


def answering(listener, response):
    """Responds to one connection with these bytes."""

    def serve():
        connection, _ = listener.accept()
        with connection:
            connection.recv(1 << 16)
            connection.sendall(response)

    Thread(target=serve, daemon=True).start()


def http(status, content, *headers):
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(content)}", "Connection: close", *headers]
    return ("\r\n".join(lines) + "\r\n\r\n" + content).encode()


@pytest.mark.parametrize(
    ("response", "code", "words"),
    [
        (b"SSH-2.0-OpenSSH_9.2\r\n", 3, "is not an HTTP server"),
        (http("200 OK", "{}").replace(b": 2", b": 20"), 3, "closed the connection"),
        (http("200 OK", "<html>"), 3, "is not a ZapFS admin API"),
        (http("200 OK", "[]"), 3, "is not a ZapFS admin API"),
        (http("400 Bad Request", "<Error/>"), 3, "is not a ZapFS admin API (400)"),
        (http("302 Found", "", "Location: http://127.0.0.1:1/"), 3, "is not a ZapFS admin API (302)"),
        (http("502 Bad Gateway", "<html>"), 3, "returned HTTP 502"),
        (
            http("404 Not Found", '{"error": "NoSuchPath", "message": "no"}'),
            1,
            "does not provide GET /v1/iam/users",
        ),
        (http("404 Not Found", '{"error": "NoSuchPath", "message": "why", "detail": "FileHost"}'), 1, "Path: why"),
        (http("200 OK", "{}"), 0, ""),
    ],
)
def test_response_from_other_service_is_reported_in_one_line(listener, monkeypatch, capsys, response, code, words):
    monkeypatch.setenv("ZAPFS_TOKEN", "any")
    answering(listener, response)
    assert main(["admin", "user", "list", "--endpoint", address(listener)]) == code
    text = capsys.readouterr().err
    assert words in text
    assert len(text.splitlines()) == (code != 0)


@pytest.mark.parametrize("command", ["admin cluster nodes", "admin user list", "backup create"])
def test_file_host_names_the_nodes_that_serve_a_command(listener, monkeypatch, capsys, command):
    monkeypatch.setenv("ZAPFS_TOKEN", "any")
    (body,) = ProbeApplication(None, None, print)({"REQUEST_METHOD": "GET", "PATH_INFO": "/v1/any"}, lambda *_: None)
    answering(listener, http("404 Not Found", body.decode()))
    assert main([*command.split(), "--endpoint", address(listener)]) == 1
    text = capsys.readouterr().err
    assert ("This is a file host" in text, "any manager or gateway" in text, "devices" in text) == (True, True, False)


def started(listener, *words, **kept):
    command = [sys.executable, "-m", "app.cli", "admin", *words, "--endpoint", address(listener)]
    environment = os.environ | {"ZAPFS_TOKEN": "any"}
    return subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True, **kept)


def test_ctrl_c_ends_a_command_in_a_line_and_leaves_no_half_backup(tmp_path, listener):
    with started(listener, "backup", str(tmp_path / "half")) as command, listener.accept()[0] as connection:
        # Python misses a signal that arrives just before it blocks, so wait until the command awaits the response.
        assert connection.recv(1)
        wait_until(lambda: Path(f"/proc/{command.pid}/stat").read_text().rpartition(")")[2].split()[0] == "S")
        command.send_signal(signal.SIGINT)
        text = command.communicate(timeout=SECONDS_MAX)[1]
    assert (command.returncode, len(text.splitlines())) == (130, 1)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("closed", "code", "text"),
    [
        (">&-", 1, "zapfs: the command succeeded, but the output cannot be written: Bad file descriptor\n"),
        ("<&- >&- 2>&-", 1, ""),
        ("<&- 2>&-", 0, ""),
    ],
)
def test_closed_standard_streams_cause_no_traceback(listener, closed, code, text):
    answering(listener, http("200 OK", '{"users": []}'))
    script = f'ZAPFS_TOKEN=any exec "$0" -m app.cli admin user list --endpoint {address(listener)} {closed}'
    done = subprocess.run(["sh", "-c", script, sys.executable], capture_output=True, text=True, timeout=SECONDS_MAX)
    assert (done.returncode, done.stderr) == (code, text)


@pytest.mark.parametrize(("out", "code", "words"), [("/dev/full", 1, "the command succeeded, but"), ("pipe", 141, "")])
def test_output_failure_is_not_a_usage_error(listener, out, code, words):
    answering(listener, http("200 OK", '{"users": []}'))
    reader = None
    if out == "pipe":
        reader, writer = os.pipe()
        os.close(reader)
    else:
        writer = os.open(out, os.O_WRONLY)
    try:
        with started(listener, "user", "list", stdout=writer) as command:
            text = command.communicate(timeout=SECONDS_MAX)[1]
    finally:
        os.close(writer)
    assert command.returncode == code
    assert text.startswith(f"zapfs: {words}" if words else "")
    assert len(text.splitlines()) == bool(words)


def test_key_use_of_a_server_is_a_table():
    shown = ADMIN_COMMANDS["key"]["used"].shown
    lines = shown({"last_used": {"AKIAOLD": "2027-01-02T09:41:33.000Z"}})
    assert [line.split() for line in lines] == [["ACCESS_KEY", "LAST_USED"], ["AKIAOLD", "2027-01-02T09:41:33.000Z"]]
    assert shown({"last_used": {}}) == ["none"]


@pytest.mark.parametrize(
    ("row", "titles"),
    [
        ({"started_ms": 1, "size_bytes": 2, "bytes_free": None}, "STARTED SIZE FREE"),
        ({"objects": 1, "object_bytes": 2, "bytes": 3, "bytes_per_s": 4}, "OBJECTS OBJECT_SIZE SIZE RATE"),
        ({"took_ms": 0.5, "held": True, "held_ms": 1}, "TOOK_MS HELD HELD_MS"),
    ],
)
def test_column_titles_omit_the_unit_of_formatted_values(row, titles):
    assert format_table([row])[0].split() == titles.split()


def test_list_of_devices_has_the_same_titles():
    lines = output.format_rows({"devices": [{"bytes_total": 3 << 20, "up": True}]})
    assert [line.split() for line in lines] == [["TOTAL", "UP"], ["3.0", "MiB", "yes"]]


def test_tables_format_sizes_and_timestamps():
    rows = [{"name": "a", "bytes_live": 3 << 20, "bytes_per_s": 2048, "last_ms": 1_000, "on": True, "all": ["x", "y"]}]
    text = format_table(rows, ("name", "bytes_live", "bytes_per_s", "last_ms", "on", "all"))[1]
    assert re.split(r" {2,}", text) == ["a", "3.0 MiB", "2.0 KiB/s", "1970-01-01T00:00:01Z", "yes", "x,y"]
    assert format_fields({"trust": {"A": 1}, "deep": {"x": ""}}) == [
        "trust",
        "  {",
        '    "A": 1',
        "  }",
        f"{'deep.x':28} -",
    ]


def answers(*transitions):
    """One response after the other, the last for ever."""
    text = [None if one is None else {"complete_percent": one, "groups_pending": 100 - one} for one in transitions]
    return lambda: {"transition": text.pop(0) if len(text) > 1 else text[0]}


def test_wait_needs_consecutive_confirmations_and_prints_each_step_once(capsys):
    pauses = []
    output.wait_until_done(answers(None, 20, 20, 60, None), output.transition_progress, "add", pauses.append)
    assert capsys.readouterr().err.splitlines() == [
        "add: 20 %  80 groups remaining",
        "add: 60 %  40 groups remaining",
        "add: 100 %  done",
    ]
    assert len(pauses) == 6


def test_repair_waits_only_for_repairable_data():
    profile = {"full": 6, "reduced": 2, "critical": 0, "lost": 3, "unswept": 0}
    assert output.repair_progress({"profiles": [profile]}) == (0.75, "2 remaining")
    assert output.repair_progress({"profiles": [profile | {"reduced": 0}]}) is None


def test_a_terminal_is_shown_a_bar_that_stays_on_its_line(capsys):
    class Terminal:
        def __init__(self):
            self.text = ""

        def isatty(self):
            return True

        def write(self, text):
            self.text += text

        def flush(self):
            pass

    terminal = Terminal()
    steps = ProgressDisplay("drain", terminal)
    steps.show(0.5, "5 remaining")
    steps.show(0.5, "5 remaining")
    steps.close()
    assert terminal.text == f"\rdrain  [{'#' * 15}{'.' * 15}]  50 %  5 remaining\033[K\n"


@pytest.mark.parametrize(("command", "is_change"), [(["add", "/disks/e"], True), (["status"], False)])
def test_a_timeout_reports_that_a_change_may_still_complete(monkeypatch, capsys, command, is_change):
    monkeypatch.setattr("app.cli.admin.client._SECONDS_MAX", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert main(["admin", "disk", *command, "--dev", "--endpoint", f"127.0.0.1:{listener.getsockname()[1]}"]) == 3
    message = capsys.readouterr().err
    assert "did not respond within 0.2 s" in message
    assert ("may still take effect" in message) == is_change


def test_a_closed_connection_reports_that_a_change_may_take_effect(listener, capsys):
    def close_after_request():
        with listener.accept()[0] as connection:
            while connection.recv(1) not in (b"}", b""):
                pass

    Thread(target=close_after_request, daemon=True).start()
    assert main(["admin", "disk", "add", "/disks/e", "--dev", "--endpoint", address(listener)]) == 3
    assert "closed the connection; the command may still take effect" in capsys.readouterr().err
