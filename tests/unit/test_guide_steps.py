"""The comparison of the guide's output with that of a command."""

import pytest

from tests.support.guide.chapters import Step


@pytest.mark.parametrize(
    ("shown", "output"),
    [
        ("ok:  no problems", "a warning\nok: no   problems\n"),
        ("backup 20270102T1: 1.5 MiB in 3 s", "backup abcdef: 900 B in 0.2 ms"),
        ("first\n...\nlast ...", "first\nsecond\nlast line"),
    ],
)
def test_blanks_varying_words_and_omissions_are_accepted(shown, output):
    assert Step("step", "", shown).missing_lines(output) == []


@pytest.mark.parametrize(
    ("shown", "output", "missing"),
    [
        ("ok: no problems", "critical: no problems", ["ok: no problems"]),
        ("3 disks are up", "3 disks are down", ["3 disks are up"]),
        ("first\nlast", "last\nfirst", ["last"]),
        ("up\nup", "up", ["up"]),
    ],
)
def test_other_words_or_another_order_are_reported(shown, output, missing):
    assert Step("step", "", shown).missing_lines(output) == missing
