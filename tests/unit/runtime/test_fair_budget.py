"""A budget serves owners in turn, and loses nothing when a request gives up."""

import gevent
import pytest

from app.core.errors import Overloaded
from app.runtime.fair_budget import FairBudget


def queue(budget, *claims):
    """Start a greenlet for each (amount, owner). Returns them, and a list of the owners in the order of service."""
    served = []

    def use(amount, owner):
        with budget.taken(amount, owner):
            served.append(owner)

    greenlets = [gevent.spawn(use, *claim) for claim in claims]
    gevent.idle()
    return greenlets, served


def test_waiting_owners_are_served_in_turn():
    budget = FairBudget("requests", 1, 10, 60)
    with budget.taken(1):
        greenlets, served = queue(budget, (1, "a"), (1, "a"), (1, "a"), (1, "b"), (1, "b"))
        assert budget.waiting == 5
    gevent.joinall(greenlets, raise_error=True)
    assert served == ["a", "b", "a", "b", "a"]
    assert (budget.used, budget.waiting) == (0, 0)


def test_full_queue_refuses_only_owners_that_are_in_it():
    budget = FairBudget("requests", 1, 2, 60)
    events = []
    budget.on_waiting = lambda: events.append(budget.waiting)
    budget.on_refused = lambda: events.append("refused")
    with budget.taken(1):
        greenlets, served = queue(budget, (1, "a"), (1, "a"), (1, "b"))
        with pytest.raises(Overloaded, match="too many requests"):
            budget.take(1, "a")
    gevent.joinall(greenlets, raise_error=True)
    assert (served, events) == (["a", "b", "a"], [1, 2, 3, "refused", 2, 1, 0])


def test_killed_request_lets_the_next_one_in():
    budget = FairBudget("requests", 2, 10, 60)
    with budget.taken(1):
        (large, small), served = queue(budget, (2, "a"), (1, "b"))
        assert served == []
        large.kill()
        small.get()
    assert (served, budget.used, budget.waiting) == (["b"], 0, 0)
