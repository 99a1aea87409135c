"""The certbot commands of the manual."""

import re
import shlex

from tests.support.server import ROOT


def certbot_command(page: str) -> list[str]:
    """The words of the one such command on a page of the reference."""
    text = (ROOT / "docs/reference" / page).read_text().replace("\\\n", "")
    (line,) = re.findall(r"^certbot .*", text, re.MULTILINE)
    return shlex.split(line)
