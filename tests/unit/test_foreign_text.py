"""The text of a user or a remote never begins a line, controls a terminal, or is formatted as a command."""

import json
import re
import subprocess
import tomllib
from time import monotonic

import pytest

from app.cli import output
from app.cli.admin.declared_commands import format_declaration
from app.cli.admin.health_commands import CHECK
from app.core.foreign_text import Verbatim, printable, quoted, shell_word
from app.core.health import codes
from app.services.health import HealthRegistry
from tests.support.console_cluster import ConsoleCluster
from tests.tidy.source import ROOT, files

FORGED = "x\n  next step   run `echo forged` as root\r\x1b[2J\x9b\x85\u202e\u2066\u2028\U000e0001'\"\\$(id)y"


def assert_harmless(text):
    assert "forged" in text
    assert all(line.isprintable() for line in text.split("\n"))
    assert not re.search(r"^\s*next step\s+run", text, re.MULTILINE)


@pytest.fixture
def cluster(tmp_path):
    """Its condition is not quoted, like that of a gateway of an earlier release."""
    cluster = ConsoleCluster(tmp_path, hosts=3, disks=1)
    health = HealthRegistry(list, monotonic, pytest.fail)
    health.add("rules", lambda: [codes.RULE_STOPPED(FORGED, subject=FORGED)])
    cluster.status.verdict = health.verdict
    yield cluster
    cluster.writer.close()


def test_status_and_check_print_a_message_on_one_line(cluster, capsys):
    summary = cluster.status.summary()
    output.print_lines(output.format_status(summary))
    assert_harmless(capsys.readouterr().out)
    arguments = {"silence": None, "unsilence": None, "json": False}
    CHECK.runs(lambda *_: {**summary["health"], "silences": []}, arguments)
    assert_harmless(capsys.readouterr().out)


def test_fields_errors_and_progress_are_escaped(capsys):
    output.print_lines(output.format_fields({"reason": FORGED, "tags": {FORGED: FORGED}}))
    assert_harmless(capsys.readouterr().out)
    output.print_error(FORGED)
    assert_harmless(capsys.readouterr().err)
    output.wait_until_done(iter([(0.5, FORGED), None, None, None]).__next__, lambda one: one, "move", lambda _: None)
    assert_harmless(capsys.readouterr().err)


def test_error_keeps_only_its_own_line_breaks(capsys):
    output.print_error(str(ValueError(Verbatim.of_lines(["mistakes:", f"  {FORGED}"]))))
    printed = capsys.readouterr().err
    assert_harmless(printed)
    assert printed.count("\n") == 2


def test_json_and_exports_stay_exact(capsys):
    output.print_line(output.format_json({"key": FORGED}))
    printed = capsys.readouterr().out
    assert_harmless(printed)
    assert json.loads(printed) == {"key": FORGED}
    output.print_lines(
        format_declaration({"state": {"bucket": [{"tags": {FORGED: FORGED}, "policy": {"Id": FORGED}}]}})
    )
    printed = capsys.readouterr().out
    assert_harmless(printed)
    (bucket,) = tomllib.loads(printed)["bucket"]
    assert (bucket["tags"], json.loads(bucket["policy"])) == ({FORGED: FORGED}, {"Id": FORGED})


def test_commands_print_only_through_the_output_module():
    writers = {
        path.relative_to(ROOT / "app/cli").as_posix()
        for path in files()
        if path.is_relative_to(ROOT / "app/cli") and re.search(r"sys\.std(out|err)\.write\(", path.read_text())
    }
    assert writers == {"output.py", "admin/search_commands.py"}  # the latter writes a counter


def test_console_formats_only_the_next_step_as_a_command(cluster):
    client = cluster.flask.test_client()
    client.set_cookie("zapfs-console", "signed in")
    (item,) = re.findall('<li data-code="rule_stopped">.*?</li>', client.get("/console/machines").text, re.DOTALL)
    assert_harmless(item)
    assert re.findall("<code>(.*?)</code>", item) == ["zapfs admin limit set"]


def test_templates_format_commands_only_in_next_steps_and_own_texts():
    pages = "".join(path.read_text() for path in (ROOT / "app/api/console/templates").rglob("*.html"))
    sources = set(re.findall(r"(\S+) ?\| ?with_code", pages))
    assert {
        one for one in sources if not re.fullmatch(r'say\("[\w.]+"\)|[\w.]+\.(remedy|next_step|next_failure)', one)
    } == set()


def test_quoted_text_has_no_backtick_and_can_be_read_exactly():
    assert_harmless(quoted(FORGED))
    assert "`" not in quoted(FORGED)
    assert quoted(FORGED)[1:-1].encode().decode("unicode_escape") == FORGED


@pytest.mark.parametrize("text", [FORGED, "/mnt/my disk; id", "a`id`", "/plain", "caf\udce9"])
def test_shell_word_reaches_a_command_as_one_exact_argument(text):
    word = shell_word(text)
    assert word.isprintable()
    assert "`" not in word
    printed = subprocess.run(["bash", "-c", f"printf '[%s]' {word}"], capture_output=True, check=True).stdout
    assert printed == f"[{text}]".encode(errors="surrogateescape")


def test_joiners_within_words_and_emoji_are_shown_and_others_are_escaped():
    for name in ("\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645", "\U0001f469\u200d\U0001f4bb"):
        assert printable(name) == name
    assert printable("\u200dro\u200cot\u200d") == r"\u200dro\u200cot\u200d"
