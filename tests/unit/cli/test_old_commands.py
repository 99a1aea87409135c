"""Commands of `zapfs admin` that were renamed still work under their old names, and help shows the new ones."""

import pytest

from app.cli import command
from app.cli.admin.commands import ADMIN_COMMANDS, OLD_VERBS, find_command

RENAMED = [(subject, new, old) for subject, verbs in OLD_VERBS.items() for new, old in verbs.items()]


@pytest.mark.parametrize(("subject", "new", "old"), RENAMED)
def test_an_old_verb_is_the_same_command(subject: str, new: str, old: str) -> None:
    expected = ADMIN_COMMANDS[subject][new]
    arguments = ["any" for name in expected.names if name[-1] not in "?*"]
    for verb in (new, old):
        given = command.build_parser().parse_args(["admin", subject, verb, *arguments])
        assert find_command(given) is expected


@pytest.mark.parametrize("kind", ["repair", "rebalance", "scrub"])
@pytest.mark.parametrize("flag", ["--resume", "--go-on"])
def test_paused_work_is_resumed_by_either_flag(kind: str, flag: str, capsys: pytest.CaptureFixture[str]) -> None:
    given = command.build_parser().parse_args(["admin", "cluster", kind, flag])
    content = find_command(given).content
    assert content is not None
    assert content(vars(given)) == {"paused": False}
    with pytest.raises(SystemExit):
        command.main(["admin", "cluster", kind, "--help"])
    assert "--go-on" not in capsys.readouterr().out
