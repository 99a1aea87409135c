"""Only replicas that have every acknowledged write count towards the hosts that may fail."""

import pytest

from app.adapters.metadata.mysql_errors import ReadOnlyServer, UnsupportedServer
from app.adapters.metadata.mysql_peers import Exclusion
from app.adapters.metadata.mysql_replicas import ServerView, observation_of
from app.core.errors import Unavailable
from app.core.placement.database_report import DatabaseMember


def galera(name: str, members: str = "a,b,c", host: str = "", fence: str = "a", **changed: str) -> ServerView:
    status = {
        "cluster_status": "Primary",
        "cluster_state_uuid": "u",
        "ready": "ON",
        "local_state": "4",
        "incoming_addresses": members,
        "cluster_size": str(len(members.split(","))),
        "local_recv_queue": "0",
        "last_committed": "9",
    } | changed
    return ServerView(name, None, host or name, {f"wsrep_{key}": value for key, value in status.items()}, fence)


def down(name: str, kind: type[Unavailable] = Unavailable) -> ServerView:
    return ServerView(name, kind(f"{name}: refused"))


def group(*states: str) -> ServerView:
    members = zip("abcde", states, strict=False)
    return ServerView("a", group=tuple(DatabaseMember(name, state, name, name == "a", True) for name, state in members))


def summary(views: list[ServerView]) -> tuple[str, int]:
    """The states, with a star at the writer, and the hosts that may fail."""
    found = observation_of(views)
    return " ".join(member.state + "*" * member.is_writer for member in found.members), found.replicas


@pytest.mark.parametrize(
    ("views", "states", "replicas"),
    [
        ([galera("a"), galera("b"), galera("c")], "synced* synced synced", 1),
        ([galera("a"), galera("b"), galera("c", host="b")], "synced* synced synced", 0),
        ([galera("a"), galera("b"), galera("c", local_state="3")], "synced* synced joining", 0),
        ([galera("a"), galera("b", local_state="2"), down("c")], "synced* donor unreachable", 0),
        ([galera("a"), galera("b"), down("c", UnsupportedServer)], "synced* synced unusable", 0),
        ([down("a"), galera("b", "b,c"), galera("c", "b,c")], "unreachable synced synced", 0),
        ([galera("a"), galera("b"), galera("c", cluster_state_uuid="v")], "synced* synced partitioned", 0),
        ([galera(name, cluster_status="non-Primary") for name in "abc"], "partitioned partitioned partitioned", 0),
        (  # a former writer that has not noticed the partition yet
            [galera("a"), *(galera(name, "b,c", fence="b", last_committed="10") for name in "bc")],
            "partitioned synced* synced",
            0,
        ),
        (  # b received its state transfer while c joined
            [galera("a"), galera("b", "a,b", cluster_size="3", last_committed="10"), galera("c")],
            "synced* synced synced",
            1,
        ),
        ([galera("a")], "synced* unknown unknown", 0),
        ([galera(name, "a,b,c,d,e") for name in "abcde"], "synced* synced synced synced synced", 2),
        ([*(galera(name, "a,b,c,d") for name in "abcd"), down("e")], "synced* synced synced synced unreachable", 1),
        ([group("synced", "synced")], "synced* synced", 0),
        ([group(*["synced"] * 5)], "synced* synced synced synced synced", 2),
        ([group("synced", "synced", "joining")], "synced* synced joining", 0),
        ([group("synced", "unreachable", "unreachable")], "partitioned unreachable unreachable", 0),
        ([group("synced", "synced"), down("B", ReadOnlyServer), down("C")], "synced* synced unreachable", 0),
        ([down("a"), down("b")], "unreachable unreachable", 0),
        ([ServerView("a"), down("b")], "synced* unreachable", 0),
    ],
)
def test_only_synced_members_on_distinct_hosts_count_as_replicas(views, states, replicas):
    assert summary(views) == (states, replicas)


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({}, 0),
        ({"rpl_semi_sync_master_status": "ON", "rpl_semi_sync_master_clients": "2"}, 1),
        ({"rpl_semi_sync_source_status": "ON", "rpl_semi_sync_source_clients": "0"}, 0),
        ({"rpl_semi_sync_source_status": "OFF", "rpl_semi_sync_source_clients": "1"}, 0),
    ],
)
def test_semi_synchronous_replicas_count_as_one(status, expected):
    assert summary([ServerView("a", status=status)]) == ("synced*", expected)


def test_only_the_majority_can_report_a_member_as_excluded():
    majority = galera("a", "a,b")._replace(exclusions=(Exclusion("c", "mtu", "10.0.0.3"),))
    minority = galera("c", "c", cluster_status="non-Primary")._replace(exclusions=(Exclusion("a", "mtu", ""),))
    views = [majority, galera("b", "a,b"), minority]
    assert summary(views) == ("synced* synced excluded", 0)
    member = observation_of(views).members[2]
    assert (member.symptom, member.machine, "MTU mismatch" in member.detail) == ("mtu", "10.0.0.3", True)


def test_the_disk_of_an_excluded_member_is_ignored_although_it_still_responds():
    views = [galera(name)._replace(disks={name: None}) for name in "abc"]
    assert observation_of(views).disks.keys() == set("abc")
    views[0] = views[0]._replace(exclusions=(Exclusion("c", "disk_full", ""),))
    assert observation_of(views).disks.keys() == set("ab")


def test_several_vtgates_are_one_database():
    vtgates = [ServerView(name, is_vtgate=True) for name in "bc"]
    assert summary([down("a"), *vtgates]) == ("synced*", 0)
    assert summary([ServerView("a"), *vtgates]) == ("synced* unusable unusable", 0)


def test_a_full_copy_shows_its_progress_and_the_writes_on_one_disk():
    donor = galera("a", "a,b", local_state="2")._replace(alone_since_s=100, copied={"b": 42, "c": 0})
    found = observation_of([donor, down("b"), down("c")])
    assert [(one.state, one.detail) for one in found.members[1:]] == [
        ("joining", "it has received 42 % of the database"),
        ("joining", "it is waiting for its copy to begin"),
    ]
    assert found.alone == {"a": 100}
    assert not observation_of([galera("a", "a")._replace(alone_since_s=100)]).alone
