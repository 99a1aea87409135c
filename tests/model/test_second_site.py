"""Seeded runs of a primary and its follower. site_world.py has the steps and the invariants."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.model.site_world import SiteWorld
from tests.support import shards, sql_server
from tests.support.seeds import seeds


@pytest.fixture
def world(tmp_path, monkeypatch, seed) -> Iterator[SiteWorld]:
    made = SiteWorld(tmp_path, monkeypatch, seed)
    with closing(made.pair):
        yield made


def follow(world: SiteWorld) -> None:
    world.start()
    world.run(70)
    world.finish()


def switch_twice(world: SiteWorld) -> None:
    world.start()
    for _ in range(2):
        world.run(20)
        world.switch()
    world.run(10)
    world.finish()


def fail_over_and_back(world: SiteWorld) -> None:
    world.start()
    world.run(15)
    world.settle()
    world.run(10)
    world.fail_over_and_back()
    world.run(15)
    world.switch()
    world.run(10)
    world.finish()


@pytest.mark.parametrize("seed", seeds(10, quick=1))
def test_a_follower_has_every_write_before_its_time_amid_faults(world):
    follow(world)


@pytest.mark.parametrize("seed", seeds(10, quick=1))
def test_a_planned_switch_and_the_switch_back_lose_nothing(world):
    switch_twice(world)


@pytest.mark.parametrize("seed", seeds(10, quick=1))
def test_a_former_primary_follows_again_after_both_sites_wrote(world):
    fail_over_and_back(world)


@pytest.mark.parametrize("seed", seeds(10, quick=1))
def test_either_site_follows_again_after_its_machine_was_rolled_back(world):
    world.start()
    world.run(10)
    world.roll_back_follower()
    world.run(10)
    world.switch_and_roll_back()
    world.run(5)
    world.finish()


@pytest.mark.system
@pytest.mark.parametrize("other", ["sqlite", "server"])
@pytest.mark.parametrize("story", [switch_twice, fail_over_and_back])
def test_a_site_with_shards_takes_both_roles(tmp_path, monkeypatch, story, other):
    sql_server.shared().wipe()
    urls = shards.wiped_url(), sql_server.shared().url() if other == "server" else ""
    world = SiteWorld(tmp_path, monkeypatch, 0, urls)
    with closing(world.pair):
        story(world)
