"""The steps of the guide's upgrade chapter that need apt or systemd are commands that tests/rollout runs."""

import pytest

from tests.support.guide.chapters import GUIDE, Chapter
from tests.support.server import ROOT


@pytest.mark.parametrize(
    ("step", "source"),
    [
        ("server", GUIDE / "server.md"),
        ("packages", GUIDE / "cluster.md"),
        ("restart", ROOT / "tests/rollout/test_nodes.py"),
    ],
    ids=["server", "packages", "restart"],
)
def test_step_is_a_command_of_the_rollout_tests(step, source):
    command, text = Chapter("upgrade.md").steps[step].script.strip(), source.read_text()
    assert command in text.splitlines() or f'.ssh("{command}")' in text
