"""Which profile is recommended, what is said about it, and where. tests/model checks the figures."""

import os
import re
from dataclasses import replace
from unittest.mock import MagicMock, Mock

import pytest

from app.cli.admin.profile_suggestions import PROFILES_PATH, format_profiles, mention_lines
from app.cli.admin.spec import ServerUnavailable
from app.cli.hints import with_options
from app.cli.node import setup
from app.cli.output import format_status
from app.core.cluster.commands import PutProfile, RegisterNode, SetDeviceState
from app.core.health import codes
from app.core.limits import TIB
from app.core.placement import group_assignment, profile_choice
from app.core.placement.cluster_map import (
    OUT,
    STANDARD,
    ZSTD,
    DeviceReport,
    NodeHealth,
    NodeReport,
    erasure_coded_profile,
    replicated_profile,
)
from app.core.placement.local_disks import profile_for_disks
from app.core.placement.profile_choice import choose_profile
from app.services.cluster import profile_advice
from app.services.cluster.profile_advice import ProfileAdvice
from tests.support.cluster.profile_commands import profile_request
from tests.support.cluster.zones import ZonedState
from tests.support.console_cluster import ConsoleCluster

COPIES = replicated_profile(0, STANDARD, 3)
CODE = codes.MORE_SPACE_POSSIBLE.code


def installation(hosts, profile=None, zones="a", groups=256):
    """A cluster in service. `hosts`: the size of each machine's disks, in TiB."""
    state = ZonedState(groups=groups)
    for number, sizes in enumerate(hosts):
        disks = {os.urandom(16).hex(): size * TIB for size in sizes}
        state.apply(RegisterNode, f"h{number}", f"10.0.1.{number}:8081", zones[number % len(zones)], disks, 1)
    if profile:
        state.apply(PutProfile, profile)
    return state.add("")


def health_of(state, disk=""):
    def report(host):
        sizes = {number: state.placement.devices[number].capacity_bytes for number in state.numbers_of(host)}
        devices = tuple(DeviceReport(number, "up", size, size, 0, disk=disk) for number, size in sizes.items())
        return NodeReport(host, "file", 1, devices=devices)

    return {host: NodeHealth(host, True, 1, report(host)) for host in state.placement.nodes}


def recommended(state, is_cluster=True, disk=""):
    return choose_profile(state.placement, health_of(state, disk), is_cluster=is_cluster).recommended.profile.text


def report_of(state, is_cluster=True):
    return ProfileAdvice(is_cluster=is_cluster).report(state.state(), health_of(state))


@pytest.mark.parametrize(
    ("hosts", "disks", "expected", "percent"),
    [
        *((1, 8, "2 copies", 50), (2, 8, "2 copies", 50)),
        *((3, 1, "3 copies", 33), (3, 2, "3 copies", 33), (3, 3, "3+3", 50), (3, 4, "5+4", 56), (3, 12, "5+4", 56)),
        *((4, 1, "2+2", 50), (4, 2, "2+2", 50), (4, 3, "5+3", 63), (4, 4, "5+3", 63), (4, 12, "5+3", 63)),
        *((5, 1, "3+2", 60), (5, 2, "6+3", 67), (5, 4, "6+3", 67), (6, 4, "4+2", 67), (12, 2, "4+2", 67)),
    ],
)
def test_recommendation_for_equal_machines(hosts, disks, expected, percent):
    rows = report_of(installation([[1] * disks] * hosts, groups=1024))["suggestions"]
    (row,) = (one for one in rows if one["recommended"])
    assert (row["redundancy"], row["usable_percent"]) == (expected, pytest.approx(percent, abs=1))


def test_copies_stay_recommended_if_small_disks_limit_erasure_coding():
    report = report_of(installation([[1, 1, 1, 8]] * 3))
    assert (report["advice"][0], report["mention"]) == ("Recommended: keep 3 copies.", "")


def test_copies_stay_recommended_if_the_devices_of_a_machine_share_a_disk():
    assert recommended(installation([[1] * 4] * 3), disk="sda") == "3 copies"


def test_recommended_profile_survives_a_zone_if_the_present_one_does():
    assert recommended(installation([[1] * 4] * 5, zones="abc")) == "3+2"  # 6+3 would fill the zone of one host
    choice = choose_profile(installation([[1] * 4] * 5, zones="ab").placement, {}, is_cluster=True)
    assert choice.recommended.survives_zone
    assert any(one.survives_host_and_disk and one.gain_percent(choice.recommended) > 30 for one in choice.suggestions)


@pytest.mark.parametrize("disks", range(1, 15))
def test_server_with_equal_disks_keeps_its_default(disks):
    default = profile_for_disks(disks)
    report = report_of(installation([[1] * disks], default), is_cluster=False)
    assert (report["advice"][0], report["mention"]) == (f"Recommended: keep {default.text}.", "")


@pytest.mark.parametrize(
    ("sizes", "present", "expected"),
    [
        ([1] * 3, COPIES, "3 copies"),
        ([1] * 6, COPIES, "4+2"),
        ([1] * 12, COPIES, "8+3"),
        ([1] * 6, replicated_profile(0, STANDARD, 1), "4+2"),
        ([1, 8, 8, 8, 8, 8], profile_for_disks(6), "3+2"),
    ],
)
def test_recommendation_for_a_server_survives_two_disks(sizes, present, expected):
    assert recommended(installation([sizes], present), is_cluster=False) == expected


def test_table_and_advice_for_three_machines_with_four_disks():
    state = installation([[4] * 4] * 3, groups=1024)
    lines = format_profiles({"profiles": [{"number": 1}], **report_of(state)})
    assert lines[:3] == ["NUMBER", "1", ""]
    assert [re.split(r"  +", line) for line in lines[5:8]] == [
        ["3 copies", "16.0 TiB (33 %)", "2 machines, or 2 disks", "yes", "in force"],
        ["5+4", "26.7 TiB (56 %)", "1 machine and 1 disk, or 4 disks", "yes", "recommended"],
        ["4+2", "32.0 TiB (67 %)", "1 machine, or 2 disks", "yes", "-"],
    ]
    text = "\n".join(lines)
    for statement in (
        "Recommended: 5+4. It holds 67 % more than 3 copies.",
        "survives the loss of 1 machine instead of 2",
        "the rest needs the other disks or a backup",
        "takes 5 disks instead of 1",
        "Existing objects stay readable, and keep their present redundancy",
    ):
        assert statement in text


def test_kept_profile_is_compared_with_the_largest_that_writes_without_a_machine():
    assert report_of(installation([[1] * 2] * 3, groups=1024))["advice"][1] == (
        "That gives up space: 3+2 holds 80 % more, but it does not survive the loss of a machine and a further disk."
    )


def test_safer_profile_with_less_space_is_recommended_but_not_mentioned():
    report = report_of(installation([[1] * 4] * 3, erasure_coded_profile(0, STANDARD, 4, 2)))
    assert report["advice"][0].startswith("Recommended: 5+4. 4+2 is not recommended, because it does not survive")
    assert "  - it holds 17 % less" in report["advice"]
    assert not report["mention"]


def test_printed_commands_keep_the_options_of_the_profile_and_of_the_connection():
    report = report_of(installation([[1] * 4] * 3, replace(COPIES, compression=ZSTD, inline_bytes=0)))
    advice = with_options(report, {"endpoint": "a.example:8085"})["advice"]
    plain, converting = re.findall(r"`(zapfs admin cluster profile .*?)`", "\n".join(advice))
    content = {"data": 5, "parity": 4, "compression": ZSTD, "inline_bytes": 0}
    assert profile_request(plain) == (STANDARD, content)
    assert profile_request(converting) == (STANDARD, content | {"convert": True})
    assert plain.endswith(" --endpoint a.example:8085")


def test_nothing_is_suggested_without_devices_or_while_a_machine_is_marked_out():
    state = installation([[1] * 4] * 4)
    state.apply(SetDeviceState, state.numbers_of("h0"), OUT, True)
    for report in (report_of(state), report_of(ZonedState())):
        assert (report["suggestions"], report["mention"]) == ([], "")
        assert "zapfs admin check" in format_profiles({"profiles": [], **report})[-1]


def test_response_of_an_earlier_release_shows_only_its_table():
    assert format_profiles({"profiles": [{"number": 1}]}) == ["NUMBER", "1"]
    assert mention_lines(lambda *_: {"profiles": []}) == []


def test_large_cluster_is_assessed_once_and_without_a_map(monkeypatch):
    state, advice = installation([[16] * 10] * 100, COPIES), ProfileAdvice(is_cluster=True)
    health = health_of(state)
    choose, shares = Mock(wraps=choose_profile), Mock(wraps=profile_choice.device_shares)
    monkeypatch.setattr(profile_advice, "choose_profile", choose)
    monkeypatch.setattr(profile_choice, "device_shares", shares)
    monkeypatch.setattr(group_assignment, "assign_groups", Mock(side_effect=AssertionError))
    for _ in range(3):
        assert [one.code for one in advice.conditions(replace(state.placement), dict(health))] == [CODE]
    assert (choose.call_count, shares.call_count) == (1, 2)


@pytest.fixture
def cluster(tmp_path):
    cluster = ConsoleCluster(tmp_path, hosts=3, disks=4)
    cluster.add_all()
    cluster.gateway(replicas=2)
    yield cluster
    cluster.writer.close()


def test_status_and_console_mention_the_gain_and_stay_healthy_until_the_profile_is_changed(cluster):
    summary, message = cluster.status.summary(), "he disks would hold 67 % more with 5+4 than with 3 copies"
    assert (summary["health"]["state"], summary["warnings"], summary["healed"]) == ("healthy", [], True)
    assert f"advice      t{message}" in format_status(summary)
    browser = cluster.flask.test_client()
    browser.set_cookie("zapfs-console", "signed in")
    assert message in browser.get("/console/machines").text
    cluster.changes.put_profile(STANDARD, {"data": 5, "parity": 4})
    assert CODE not in cluster.status.verdict().codes


def test_status_does_not_mention_the_gain_while_a_disk_or_a_machine_is_down(cluster):
    assert CODE in cluster.status.verdict().codes
    cluster.beat("file-1", down=(1,))
    assert CODE not in cluster.status.verdict().codes
    cluster.beat("file-1")
    cluster.silence("file-2")
    assert CODE not in cluster.status.verdict().codes


def test_join_that_completes_the_cluster_mentions_the_gain(cluster, monkeypatch, capsys):
    def request(method, path, content=None):
        return cluster.status.profile_suggestions() if path == PROFILES_PATH else {}

    for name in ("read_plan", "KnownDevices", "service", "announce", "running_node", "format_machines"):
        monkeypatch.setattr(setup, name, MagicMock())
    setup.running_node.admin_client().request = request
    setup.read_plan().record.server = ""
    assert setup.start_service(Mock(), MagicMock()) == 0
    printed = capsys.readouterr().out
    assert "Note: the disks would hold 67 % more with 5+4 than with 3 copies." in printed
    assert "`zapfs admin cluster profiles`" in printed
    cluster.changes.put_profile(STANDARD, {"data": 5, "parity": 4})
    assert (setup.start_service(Mock(), MagicMock()), capsys.readouterr().out.strip()) == (0, "")


def test_join_succeeds_without_the_advice_if_the_cluster_does_not_respond():
    assert mention_lines(Mock(side_effect=ServerUnavailable("busy"))) == []
