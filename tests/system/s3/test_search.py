"""`zapfs admin find` and `du` against a server, with the commands of docs/reference/using.md."""

import json
import re
import shlex

import pytest

from tests.support.server import ROOT, ServerFailed

OBJECTS = {"2025/a.JPG": 2000, "2026/sea.jpg": 3000, "2026/x/\x1b[2Jnote.txt": 10, "top": 1}


@pytest.fixture(scope="module")
def photos(server):
    s3 = server.client()
    s3.create_bucket(Bucket="search-photos")
    for key, size in OBJECTS.items():
        more = {"Tagging": "project=sea", "ContentType": "image/jpeg"} if "sea" in key else {}
        s3.put_object(Bucket="search-photos", Key=key, Body=bytes(size), **more)
    return "search-photos"


def test_manual_commands_print_documented_output(server, photos):
    page = (ROOT / "docs/reference/using.md").read_text()
    section = page.split("\n## Search and folder sizes\n")[1].partition("\n## ")[0]
    lines = re.findall(r"^zapfs admin (.*)$", section, re.MULTILINE)
    printed = [server.admin(*shlex.split(line.replace("photos", photos))).splitlines() for line in lines]
    assert [[line.split()[-1] for line in output] for output in printed[:3]] == [
        ["2025/a.JPG", "2026/sea.jpg"],
        ["2026/sea.jpg"],
        ["2026/sea.jpg"],
    ]
    assert "1 tagged" in printed[4]
    assert [line.split() for line in printed[3][1:]] == [
        ["2.0", "KiB", "1", "0", "B", "2025/"],
        ["2.9", "KiB", "2", "0", "B", "2026/"],
        ["4.9", "KiB", "4", "0", "B", "(whole", "bucket)"],
    ]


def test_keys_are_escaped_for_terminals_and_exact_in_json(server, photos):
    assert server.admin("find", photos, "--name", "*.txt").split()[-1] == r"2026/x/\x1b[2Jnote.txt"
    lines = server.admin("find", photos, "--older-than", "2999-01-01", "--json").splitlines()
    assert {one["key"]: one["size"] for one in map(json.loads, lines)} == OBJECTS


@pytest.mark.parametrize(
    ("arguments", "message"),
    [(("--name", ""), "--name is empty"), (("--min-size", "2", "--max-size", "1"), "minimum size")],
)
def test_a_wrong_condition_is_an_error(server, photos, arguments, message):
    with pytest.raises(ServerFailed, match=message):
        server.admin("find", photos, *arguments)
