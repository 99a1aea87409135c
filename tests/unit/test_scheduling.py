"""The distribution of system tests limits clusters, starts long tests first, and loses no test."""

import random
import subprocess
from itertools import chain
from types import SimpleNamespace
from unittest import mock

import pytest

from tests.support import durations
from tests.support.cluster import guard
from tests.support.scheduling import BySharing, write_units
from tests.support.server import ROOT, ZAPFS, clean_environment
from tests.support.work_units import Part, Unit, part_of, units_of


class Worker:
    """Like a process of xdist, it starts a test only when it knows the next one or is shutting down."""

    def __init__(self):
        self.gateway, self.pending, self.shutting_down = SimpleNamespace(id="worker"), [], False

    def send_runtest_some(self, indexes):
        assert not self.shutting_down
        self.pending += indexes

    def shutdown(self):
        self.shutting_down = True


def scheduled(units, tests, workers, directory):
    write_units(directory / "units", units)
    options = {"suite": "system", "clusters": 1, "tx": [f"{len(workers)}*popen"]}
    scheduler = BySharing(mock.Mock(getoption=options.get, getvalue=options.get), mock.Mock(), directory / "units")
    for worker in workers:
        scheduler.add_node(worker)
        scheduler.add_node_collection(worker, tests)
    scheduler.schedule()
    return scheduler


def item(test, cluster=False, **shared):
    """A collected test. `shared`: fixtures of the module, with the number of their parameter."""
    return SimpleNamespace(
        nodeid=test,
        get_closest_marker=lambda _: cluster or None,
        _fixtureinfo=SimpleNamespace(name2fixturedefs={name: [SimpleNamespace(scope="module")] for name in shared}),
        callspec=SimpleNamespace(indices={name: number for name, number in shared.items() if number is not None}),
    )


@pytest.mark.parametrize(("clusters", "others"), [(1, 0), (3, 0), (9, 0), (9, 1), (20, 9), (5, 60), (0, 9)])
def test_every_test_runs_once_and_at_most_two_processes_run_clusters(clusters, others, tmp_path):
    tests = [f"cluster-{number}" for number in range(clusters)] + [f"other-{number}" for number in range(others)]
    units = [Unit(test, [test], starts_cluster=test.startswith("cluster")) for test in tests]
    workers, chance, finished = [Worker() for _ in range(4)], random.Random(1), []
    scheduler = scheduled(units, tests, workers, tmp_path)
    while ready := [each for each in workers if len(each.pending) > (not each.shutting_down)]:
        limit = 1 if any("other" in scope for scope in scheduler.workqueue) else 2
        assert sum(each.pending[0] < clusters for each in ready) <= limit
        worker = chance.choice(ready)
        finished.append(worker.pending.pop(0))
        scheduler.mark_test_complete(worker, finished[-1])
    assert sorted(finished) == list(range(len(tests)))


def test_the_longest_modules_start_first(tmp_path):
    tests = [f"{module}.py::{name}" for module in "abcd" for name in "xy"]
    units = units_of([item(test) for test in tests], {"c.py::x": 3, "c.py::y": 3, "d.py::y": 5, "a.py::x": 4})
    workers = [Worker(), Worker()]
    scheduled(units, tests, workers, tmp_path)
    assert [tests[worker.pending[0]] for worker in workers] == ["c.py::x", "d.py::x"]


def test_tests_stay_together_only_if_they_share_a_fixture_or_are_cheap():
    items = [item("m.py::a"), item("m.py::b", server=None), item("m.py::c", cluster=True)]
    items += [item(f"m.py::{name}[{number}]", cluster=number, stored=number) for name in "de" for number in (0, 1)]
    assert sorted((unit.tests, unit.starts_cluster) for unit in units_of(items, {})) == [
        (["m.py::a", "m.py::b"], False),
        (["m.py::c"], True),
        (["m.py::d[0]", "m.py::e[0]"], False),
        (["m.py::d[1]", "m.py::e[1]"], True),
    ]


@pytest.mark.parametrize("count", [1, 2, 7])
def test_parts_have_every_test_once_and_equal_shares_of_the_time_and_of_the_clusters(count):
    chance = random.Random(count)
    seconds = {f"{number}.py::test": chance.uniform(1, 30) for number in range(400)}
    units = units_of([item(test, cluster=chance.random() < 0.2) for test in seconds], seconds)
    parts = [part_of(units, Part(number, count)) for number in range(1, count + 1)]
    assert sorted(test for unit in chain(*parts) for test in unit.tests) == sorted(seconds)
    for counts in (lambda _: True, lambda unit: unit.starts_cluster):
        totals = [sum(unit.seconds for unit in part if counts(unit)) for part in parts]
        assert max(totals) - min(totals) <= max(seconds.values())


@pytest.mark.parametrize("text", ["0/4", "5/4", "2", "a/b", "1/0"])
def test_a_part_that_does_not_exist_is_rejected(text):
    with pytest.raises(ValueError):  # noqa: PT011 -- argparse supplies the message
        Part.parse(text)


def test_every_recorded_duration_is_of_an_existing_module():
    """After a rename, its long tests would be scheduled as fast ones."""
    modules = {test.partition("::")[0] for test in durations.read(durations.RECORDED)}
    assert modules
    assert sorted(module for module in modules if not (ROOT / module).exists()) == []


@pytest.mark.parametrize(
    ("commands", "is_cluster"),
    [
        (["python -m app.cli cluster --dir here"], True),
        (["python -m app.cli manager", "env -C release python -m app.cli metadata --config file"], True),
        (["unshare --uts /bin/zapfs node join token"], True),
        (["bash -c zapfs database serve &"], True),
        (["python -m tests.chaos.sick --seed 6"], True),
        (["zapfs manager", "zapfs manager", "zapfs file"], False),
        (["zapfs admin cluster status", "zapfs cluster --help", "zapfs server --dev"], False),
    ],
)
def test_commands_that_start_a_cluster_are_recognized(commands, is_cluster):
    assert guard.starts_cluster(commands) == is_cluster


def test_a_cluster_is_refused_before_it_starts_and_other_commands_run(tmp_path):
    with guard.no_cluster():
        subprocess.run(["true"], check=True)
        with pytest.raises(pytest.fail.Exception, match=r"pytest\.mark\.cluster"):
            subprocess.run([*ZAPFS, "cluster", "--dir", tmp_path / "cluster"], env=clean_environment(), check=False)
    assert not (tmp_path / "cluster").exists()
