"""A gateway's workers learn from its agent which file hosts are on an excluded machine."""

from itertools import count

from app.core.placement.database_report import DatabaseMember
from app.operations.database.excluded_machines import ExcludedMachines


def test_a_file_host_is_avoided_by_name_or_address_until_the_exclusion_ends(tmp_path):
    agent, worker = (ExcludedMachines(tmp_path / "excluded", count().__next__) for _ in range(2))
    addresses = ("C:8081", "[fd00::3]:8081", "a:8081")
    agent.record([DatabaseMember("a:3306", "synced"), DatabaseMember("c:3306", "excluded", machine="fd00::3")])
    assert [worker.includes(address) for address in addresses] == [True, True, False]
    agent.record([DatabaseMember("c:3306", "excluded")])  # as if it shared its address with another member
    assert not any(map(worker.includes, addresses))
