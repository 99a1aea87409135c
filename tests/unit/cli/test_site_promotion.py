"""`zapfs backup promote` reports a planned switch as done only if it was one."""

from argparse import Namespace
from types import SimpleNamespace

import pytest

from app.cli.backup import site
from app.core.cluster.site import FOLLOWER, PRIMARY
from app.core.cluster.site_status import SitePreview, SiteStatus


@pytest.mark.parametrize(
    ("status", "code", "text"),
    [
        (SiteStatus(PRIMARY), 0, "This site accepts writes"),
        (SiteStatus(FOLLOWER), 1, "the switch was abandoned"),
        (SiteStatus(PRIMARY, is_forced=True, awaits_other_site=True), 1, "promoted this site by force"),
        (SiteStatus(), 1, "promoted this site by force"),
    ],
)
def test_a_planned_switch_exits_according_to_its_outcome(capfd, status, code, text):
    responses = {"POST": SitePreview((), is_planned=True), "GET": status}
    client = SimpleNamespace(request=lambda method, *_: responses[method]._asdict())
    given = Namespace(address="", force=False, site_ca_file=None, allow=None, dry_run=False, json=False)
    assert site.promote(client, given) == code
    assert text in "".join(capfd.readouterr())
