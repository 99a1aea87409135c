"""A gateway warns about the disks of database members before it rejects uploads."""

from app.core.health.database_space import DatabaseSpace, member_floor
from app.core.health.verdict import judge
from app.core.limits import DATABASE_OBSERVATION_SECONDS_MAX, GIB, MIB
from app.operations.database.member_space import MemberSpace
from app.operations.node.data_dir import DataDir
from app.services.cluster.conditions import for_heartbeat


def test_a_warning_precedes_the_rejection_and_an_old_observation_is_unknown(tmp_path):
    directory, now = DataDir(tmp_path), [0.0]
    directory.run.mkdir()
    space = MemberSpace(directory, lambda: now[0])

    def observe(free):
        space.record({"db:3306": free and DatabaseSpace(free, 250 * GIB, member_floor(250 * GIB))})
        sent = for_heartbeat(judge(space.conditions()), "gateway")
        assert all(one.subject == "db:3306" for one in sent)
        return judge(sent).state, directory.database_full.exists()

    assert observe(10 * GIB) == ("warning", False)
    assert observe(500 * MIB) == ("critical", True)
    assert observe(None) == ("unknown", True)
    assert observe(60 * GIB) == ("healthy", False)
    now[0] += DATABASE_OBSERVATION_SECONDS_MAX + 1
    assert judge(space.conditions()).state == "unknown"
