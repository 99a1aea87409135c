"""A quantity that the requests of one process share, granted to their owners in turn."""

from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from gevent.event import Event

from app.core.callbacks import do_nothing
from app.core.errors import Overloaded


@dataclass(slots=True, eq=False)
class _Claim:
    """A request that waits."""

    amount: int
    granted: Event


class FairBudget:
    """For greenlets of one thread. The requests of one owner are served in order, and the owners alternate, so that
    many requests of one do not delay the others.

    `subject`: what waits, in the plural, for errors. `used`: the amount taken. `waiting`: requests that wait now.
    `on_waiting` is called after each change of that, and `on_refused` for each refusal. `reserve`: beyond `size`, for
    the first block of `taken` of each owner, because the blocks of another one may outlast the wait.
    """

    def __init__(self, subject: str, size: int, waiting_max: int, wait_seconds_max: float, reserve: int = 0) -> None:
        self.size = size
        self.reserve = reserve
        self.wait_seconds_max = wait_seconds_max
        self.used = 0
        self.waiting = 0
        self.on_waiting: Callable[[], object] = do_nothing
        self.on_refused: Callable[[], object] = do_nothing
        self._subject = subject
        self._waiting_max = waiting_max
        self._queues: dict[str, deque[_Claim]] = {}  # by owner, in the order of their turns
        self._blocks: Counter[str] = Counter()  # of `taken` that run or wait, by owner

    def try_take(self, amount: int) -> bool:
        """Take `amount` if it is free and no request waits."""
        if self._queues or self.used + amount > self.size:
            return False
        self.used += amount
        return True

    def take(self, amount: int, owner: str = "") -> None:
        """Take `amount`, to be returned by `give`. Raises Overloaded after `wait_seconds_max`, and at once if too many
        requests wait, unless the owner has none among them."""
        if self.try_take(amount):
            return
        if self.waiting >= self._waiting_max and owner in self._queues:
            raise self._refusal(f"too many {self._subject} are waiting")
        claim = _Claim(amount, Event())
        self._queues.setdefault(owner, deque()).append(claim)
        self._count_waiting(1)
        try:
            claim.granted.wait(self.wait_seconds_max)
        except BaseException:
            self._withdraw(owner, claim)
            raise
        if not claim.granted.is_set():
            self._withdraw(owner, claim)
            raise self._refusal(f"other {self._subject} did not end within {self.wait_seconds_max:g} s")

    def give(self, amount: int) -> None:
        """Return `amount`."""
        self.used -= amount
        while self._queues:
            owner, queue = next(iter(self._queues.items()))
            if self.used + queue[0].amount > self.size:
                return
            claim = queue.popleft()
            del self._queues[owner]
            if queue:
                self._queues[owner] = queue
            self.used += claim.amount
            self._count_waiting(-1)
            claim.granted.set()

    @contextmanager
    def taken(self, amount: int, owner: str = "") -> Iterator[bool]:
        """Hold `amount` for a block. Yields whether it had to wait. Raises as `take`."""
        has_waited = not (self.try_take(amount) or self._try_reserve(amount, owner))
        self._blocks[owner] += 1
        try:
            if has_waited:
                self.take(amount, owner)
            try:
                yield has_waited
            finally:
                self.give(amount)
        finally:
            self._blocks[owner] -= 1
            if not self._blocks[owner]:
                del self._blocks[owner]

    def _try_reserve(self, amount: int, owner: str) -> bool:
        if not self.reserve or owner in self._blocks or self.used + amount > self.size + self.reserve:
            return False
        self.used += amount
        return True

    def _count_waiting(self, more: int) -> None:
        self.waiting += more
        self.on_waiting()

    def _refusal(self, reason: str) -> Overloaded:
        self.on_refused()
        return Overloaded(reason)

    def _withdraw(self, owner: str, claim: _Claim) -> None:
        if claim.granted.is_set():
            self.give(claim.amount)
            return
        self._queues[owner].remove(claim)
        if not self._queues[owner]:
            del self._queues[owner]
        self._count_waiting(-1)
        self.give(0)  # a smaller claim may now be first
