"""A gateway warns about the disks of database members before it rejects uploads."""

import pytest

from app.core.health.database_space import member_space
from app.core.health.verdict import judge
from app.core.limits import DATABASE_OBSERVATION_SECONDS_MAX, GIB, MIB
from app.operations.database.member_space import EXCLUSION_SECONDS_MAX, MemberSpace
from app.operations.node.data_dir import DataDir
from app.services.cluster.conditions import for_heartbeat

FULL = member_space(0, 250 * GIB)
LOW = member_space(2 * GIB, 250 * GIB)
AMPLE = member_space(60 * GIB, 250 * GIB)


def test_a_warning_precedes_the_rejection_and_an_old_observation_is_unknown(tmp_path):
    directory, now = DataDir(tmp_path), [0.0]
    directory.run.mkdir()
    space = MemberSpace(directory, lambda: now[0])

    def observe(free):
        space.record({"db:3306": free and member_space(free, 250 * GIB)}, 1)
        sent = for_heartbeat(judge(space.conditions()), "gateway")
        assert all(one.subject == "db:3306" for one in sent)
        return judge(sent).state, directory.database_full.exists()

    assert observe(10 * GIB) == ("warning", False)
    assert observe(500 * MIB) == ("critical", True)
    assert observe(None) == ("unknown", True)
    assert observe(60 * GIB) == ("healthy", False)
    now[0] += DATABASE_OBSERVATION_SECONDS_MAX + 1
    assert judge(space.conditions()).state == "unknown"


class Gateway:
    """Observes three members."""

    def __init__(self, root):
        self.directory = DataDir(root)
        self.directory.run.mkdir(exist_ok=True)
        self.now_s = 0.0
        self.space = MemberSpace(self.directory, lambda: self.now_s)

    def observe(self, *disks):
        """The most severe condition, and whether uploads are rejected."""
        self.space.record(dict(zip("abc", disks, strict=False)), 3)
        return next(iter(judge(self.space.conditions()).codes), ""), self.directory.database_full.exists()


def test_uploads_continue_until_the_exclusion_of_a_full_member_is_overdue(tmp_path):
    gateway = Gateway(tmp_path)
    for _ in range(2):
        assert gateway.observe(AMPLE, AMPLE, FULL) == ("database_member_full", False)
        gateway.now_s += EXCLUSION_SECONDS_MAX - 1
        assert gateway.observe(AMPLE, AMPLE, FULL) == ("database_member_full", False)
        gateway.now_s += 1
        assert gateway.observe(AMPLE, AMPLE, FULL) == ("database_disk_full", True)
        assert Gateway(tmp_path).observe(AMPLE, AMPLE, FULL) == ("database_disk_full", True), "after a restart"
        assert gateway.observe(AMPLE, AMPLE) == ("", False)


@pytest.mark.parametrize("others", [(AMPLE, FULL), (AMPLE, LOW), (AMPLE, None), (AMPLE,)])
def test_uploads_are_rejected_at_once_if_no_majority_can_exclude_the_full_member(tmp_path, others):
    assert Gateway(tmp_path).observe(FULL, *others) == ("database_disk_full", True)
