"""The options of database members fit their installers."""

import re

from app.adapters.galera.configuration import LocalAccess, MemberOptions, server_options
from app.core.database_members import Donors
from app.core.limits import GIB, MIB
from app.core.memory_budgets import redo_log
from app.operations.database.member_supervisor import STOP_SECONDS
from tests.support.server import ROOT


def test_mariadb_may_use_nearly_all_the_time_that_its_unit_has_to_stop():
    (minutes,) = re.findall(r"TimeoutStopSec=(\d+)min", (ROOT / "deploy/systemd/zapfs-database.service").read_text())
    assert 0.9 < STOP_SECONDS / (60 * int(minutes)) < 1


def test_a_small_member_gets_a_larger_redo_log_if_its_disk_has_room():
    assert (redo_log(256 * MIB, GIB), redo_log(256 * MIB, 0)) == (512 * MIB, 64 * MIB)


def test_a_state_transfer_uses_the_preferred_donors_and_the_family_of_the_listen_address(tmp_path):
    options = MemberOptions("a:3306", ("a:3306", "b:3306", "c:3306"), "a", GIB, "", "")
    text = server_options(options, LocalAccess(*[tmp_path] * 4, ""), "::1", "zapfs", Donors(("c:3306",)))
    assert 'wsrep_sst_donor = "member-3,"' in text
    assert 'sockopt = ",pf=ip6,bind=[::1]"' in text


def test_an_operators_options_for_galera_are_merged_unless_they_endanger_the_majority(tmp_path):
    given = {"gcache.size": "5G", "evs.suspect_timeout": "PT9S", "pc.recovery": "true", "pc.ignore_sb": "true"}
    options = MemberOptions("a:3306", ("a:3306",), "a", GIB, "", "", provider=given)
    text = server_options(options, LocalAccess(*[tmp_path] * 4, ""), "::1", "zapfs")
    (line,) = re.findall(r'wsrep_provider_options = "(.*)"', text)
    found = dict(option.split("=") for option in line.split(";"))
    assert [found.get(name) for name in given] == ["5G", "PT9S", "false", None]
