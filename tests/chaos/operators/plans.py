"""The installation and the steps that a seed chooses."""

import random
from typing import NamedTuple

SERVER, CLUSTER = "server", "cluster"
_STEPS = 6
_FIRST_WITH_BACKUPS = 101
_FIRST_WITH_MISTAKES = 121
MISTAKES = ["clock ahead", "clock behind", "mistaken promotion"]
_RESTORES = ["drill", "restore objects", "restore backup", "recover managers"]
_WEIGHTS = {
    "add": 2,
    "drain": 3,
    "cancel": 1,
    "remove": 1,
    "replace": 1,
    "profile": 2,
    "restore snapshot": 1,
    "restore database": 1,
    "fill": 2,
    "stop": 3,
    "stop two": 2,
    "stop manager": 2,
    "start": 1,
    "destroy": 1,
}
_SEQUELS = {
    "add": ("cancel", "drain", "stop"),
    "drain": ("cancel", "add", "remove", "stop"),
    "stop": ("remove", "replace", "give up"),
    "stop two": ("remove", "replace", "give up"),
    "destroy": ("remove", "replace"),
    "stop manager": ("stop manager", "stop two"),
}


class OperatorPlan(NamedTuple):
    """A unit is a disk of a server, or a file host with one disk. `is_tight`: the first unit is large, and the others
    have no room for the data of one of them. `out_after_s`: the setting node_out_after_s."""

    seed: int
    layout: str
    units: int
    profile: str
    is_tight: bool
    out_after_s: int
    steps: list[str]


def plan_of(seed: int) -> OperatorPlan:
    """Even seeds use a cluster. A step is often followed by one that an operator would try next."""
    chance, layout = random.Random(seed), SERVER if seed % 2 else CLUSTER
    weights = {step: weight for step, weight in _WEIGHTS.items() if layout == CLUSTER or step != "stop manager"}
    steps: list[str] = []
    while len(steps) < _STEPS:
        if steps and steps[-1] in _SEQUELS and chance.random() < 0.6:
            steps.append(chance.choice(_SEQUELS[steps[-1]]))
        else:
            steps += chance.choices(list(weights), list(weights.values()))
    if seed >= _FIRST_WITH_MISTAKES:
        steps = [step for step in steps if step != "stop manager"][:3]
        for step in MISTAKES:
            steps.insert(chance.randint(0, len(steps)), step)
    elif seed >= _FIRST_WITH_BACKUPS:
        steps = [step for step in steps if step != "stop manager"][:3]
        for step in _RESTORES:
            steps.insert(chance.randint(0, len(steps)), step)
        steps = ["back up", *steps, "repair"]
    if chance.random() < 0.25:
        return OperatorPlan(seed, layout, 4, "3", True, 900, steps)
    units, profile = chance.choice([(3, "2"), (3, "2"), (3, "3"), (4, "2"), (4, "2+1")])
    return OperatorPlan(seed, layout, units, profile, False, chance.choice([25, 900, 900]), steps)
