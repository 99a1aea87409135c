"""Groups the tests into units that run in one process, and divides the units into parts of equal duration."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import pytest

_ONE_BY_ONE = ("tests/chaos/", "tests/unit/operations/", "tests/unit/roles/")
"""Slow tests, which are distributed singly unless they share a fixture."""

# Estimates for a test without a recorded duration, which is fast or new.
_FAST_SECONDS = 0.2
_CLUSTER_SECONDS = 5.0


@dataclass
class Unit:
    """Tests that share expensive fixtures: usually those of one module."""

    name: str
    tests: list[str] = field(default_factory=list)
    seconds: float = 0.0
    starts_cluster: bool = False


class Part(NamedTuple):
    """One of `count` parts, numbered from 1."""

    number: int
    count: int

    @classmethod
    def parse(cls, text: str) -> "Part":
        """From a text such as 2/6. Raises ValueError."""
        number, count = map(int, text.split("/"))
        if not 1 <= number <= count:
            raise ValueError(text)
        return cls(number, count)


def units_of(items: Sequence[pytest.Item], seconds: Mapping[str, float]) -> list[Unit]:
    """The longest first, so that no long one is left for the end of a run."""
    units: dict[str, Unit] = {}
    for item in items:
        starts_cluster = item.get_closest_marker("cluster") is not None
        name = _unit_name(item, starts_cluster)
        unit = units.setdefault(name, Unit(name))
        unit.tests.append(item.nodeid)
        unit.seconds += seconds.get(item.nodeid, _CLUSTER_SECONDS if starts_cluster else _FAST_SECONDS)
        unit.starts_cluster |= starts_cluster
    return sorted(units.values(), key=lambda unit: (-unit.seconds, unit.name))


def part_of(units: Sequence[Unit], part: Part) -> list[Unit]:
    """Gives each unit to the part that is shortest so far. Those with a cluster are divided first, because they run
    one after another. `units`: from `units_of`."""
    totals = [0.0] * part.count
    chosen = set()
    for unit in sorted(units, key=lambda unit: not unit.starts_cluster):
        shortest = totals.index(min(totals))
        totals[shortest] += unit.seconds
        if shortest + 1 == part.number:
            chosen.add(unit.name)
    return [unit for unit in units if unit.name in chosen]


def _unit_name(item: pytest.Item, starts_cluster: bool) -> str:
    module = item.nodeid.partition("::")[0]
    if module.startswith(("tests/integration/", "tests/tidy/")):  # one server; one parsed source tree
        return module.split("/")[1]
    if module.startswith("tests/contract/") and ("mysql" in item.nodeid or "mariadb" in item.nodeid):
        return "database server"
    fixtures = item._fixtureinfo.name2fixturedefs
    shared = [name for name, definitions in fixtures.items() if definitions[-1].scope in ("class", "module")]
    if not shared:
        return item.nodeid if starts_cluster or module.startswith(_ONE_BY_ONE) else module
    indices = item.callspec.indices if hasattr(item, "callspec") else {}
    return module + "".join(f" {name}-{indices[name]}" for name in sorted(shared) if name in indices)
