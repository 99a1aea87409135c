"""`zapfs completion`: every command, flag and choice is offered, and no old name."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from app.cli import command
from app.cli.admin.commands import ADMIN_COMMANDS, OLD_VERBS, SINGLE_COMMANDS
from app.cli.command_tree import list_commands
from app.cli.completion import completion_script
from app.config.settings import ROLES, SETTINGS, flag_of

SHELLS = ("bash", "zsh", "fish")
OFFER = """
compopt() { COMPREPLY+=("($2)"); }
while IFS= read -r line; do
    read -ra COMP_WORDS <<< "$line"
    [[ $line == *' ' ]] && COMP_WORDS+=('')
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
    _zapfs
    echo "${COMPREPLY[*]}"
done
"""


def offered(lines: list[str]) -> list[list[str]]:
    """What bash offers at the end of each line, whose words are split as readline splits them."""
    script = completion_script(command.build_parser(), "bash") + OFFER
    run = ["bash", "--norc", "-c", script]
    done = subprocess.run(run, input="".join(f"{line}\n" for line in lines), capture_output=True, text=True, check=True)
    assert done.stderr == ""
    return [line.split() for line in done.stdout.splitlines()]


def test_the_verbs_of_every_subject_are_offered_without_old_names() -> None:
    subjects, *verbs = offered(["zapfs admin ", *(f"zapfs admin {subject} " for subject in ADMIN_COMMANDS)])
    assert subjects == [*ADMIN_COMMANDS, *SINGLE_COMMANDS]
    for (subject, its), found in zip(ADMIN_COMMANDS.items(), verbs, strict=True):
        assert found == list(dict.fromkeys(verb.split()[0] for verb in its))
        assert not set(found) & set(OLD_VERBS.get(subject, {}).values())


@pytest.mark.parametrize("role", ROLES)
def test_a_role_is_offered_its_settings_and_rare_ones_after_a_letter(role: str) -> None:
    its = [name for name, setting in SETTINGS.items() if role in setting.metadata["roles"]]
    flags = [flag_of(name) for name in its if not SETTINGS[name].metadata["secret"]]
    often = [flag for flag in flags if not SETTINGS[flag[2:].replace("-", "_")].metadata["rare"]]
    general = ["--help", "--help-all", "--config"]
    dashes, nothing, *letters = offered(
        [f"zapfs {role} --", f"zapfs {role} ", *(f"zapfs {role} {one}" for one in flags)]
    )
    own = ["--check-takeover"] if role == "server" else []
    assert dashes == nothing == [*general, *often, *own]
    assert all(flag in found for flag, found in zip(flags, letters, strict=True))


@pytest.mark.parametrize(
    ("line", "found"),
    [
        ("zapfs admin us", ["user"]),
        ("zapfs admin account key a", ["activate"]),
        ("zapfs admin user delete-boundary --acc", ["--account"]),
        ("zapfs server --log-level ", ["debug", "info", "warning", "error"]),
        ("zapfs server --log-level = de", ["debug"]),
        ("zapfs server --log-level =", ["debug", "info", "warning", "error"]),
        ("zapfs server --dev --config ", ["(default)"]),
        ("zapfs server --data-dir ", ["(dirnames)"]),
        ("zapfs cluster --devices ", []),
        ("zapfs admin limit set ", ["account", "bucket", "all"]),
        ("zapfs admin limit set bucket ", []),
        ("zapfs admin policy create ", []),
        ("zapfs admin policy create --endpoint http : //h : 80 readers ", ["(default)"]),
        ("zapfs admin user attach ann arn : aws : iam :: aws : policy/Any --j", ["--json"]),
        ("zapfs admin user create user ", ["--help", "--endpoint"]),
        ("zapfs completion z", ["zsh"]),
        ("zapfs nonsense ", []),
    ],
)
def test_completion_offers_matches_at_cursor(line: str, found: list[str]) -> None:
    assert offered([line])[0][: len(found) or None] == found


@pytest.mark.parametrize("shell", SHELLS)
def test_the_script_of_each_shell_has_every_command_and_flag(shell: str) -> None:
    script = completion_script(command.build_parser(), shell)
    assert script.isascii()
    assert f"zapfs completion {shell}" in "\n".join(script.splitlines()[:4])
    for one in list_commands(command.build_parser()):
        assert all(name in script for name, _ in one.subcommands)
        assert all((f"-l {flag.flag[2:]} " if shell == "fish" else flag.flag) in script for flag in one.flags)
    assert "go-on" not in script
    assert "unbound" not in script


def test_zsh_completes_flags_where_a_name_can_stand_too() -> None:
    script = completion_script(command.build_parser(), "zsh")
    assert "':NAME:_guard " in script
    assert re.findall(r"'[*:]?:[A-Z_]+: '", script) == []  # the message "NAME" alone would keep zsh from inserting


@pytest.mark.parametrize("arguments", [["completion"], ["completion", "tcsh"], ["completion", "Bash "]])
def test_unknown_shell_error_lists_choices(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        command.main(arguments)
    assert ended.value.code == 2
    assert "{bash,zsh,fish}" in capsys.readouterr().err


@pytest.mark.parametrize("arguments", [["version"], ["man"], ["completion", "fish"]])
def test_a_full_disk_is_named(arguments: list[str]) -> None:
    program = [sys.executable, "-m", "app.cli", *arguments]
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(program, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert (done.returncode, done.stderr) == (1, "zapfs: the output cannot be written: No space left on device\n")
