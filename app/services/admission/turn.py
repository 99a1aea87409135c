"""The right to receive and store one chunk of an upload, and the progress of its client."""

from typing import Final, Protocol

from app.core.model import Body
from app.services.admission.flows import Flow
from app.services.context import RequestContext

_RATE_SECONDS: Final = 0.5  # over which the rate of a client is averaged


class Issuer(Protocol):
    """The admission control that has granted a turn. See the methods of Turn."""

    def begin_storing(self, turn: "Turn") -> None: ...
    def end(self, turn: "Turn") -> None: ...
    def admit_next(self, call: RequestContext, body: Body, size: int) -> "Turn": ...


class Turn:
    """It must be ended."""

    __slots__ = (
        "_body",
        "_is_ended",
        "_issuer",
        "_left",
        "_measured_s",
        "begun_s",
        "call",
        "charge",
        "cost",
        "flow",
        "may_be_given_up",
        "rate",
    )

    def __init__(self, issuer: Issuer, flow: Flow, cost: int, call: RequestContext, body: Body, now_s: float) -> None:
        self._issuer = issuer
        self._is_ended = False
        self._body = body
        self._left = body.length or 0
        self._measured_s = now_s
        self.call = call
        self.flow = flow
        self.cost = cost
        self.charge = cost  # what it occupies of the window now
        self.begun_s = now_s  # of receiving, and then of storing
        self.rate: float | None = None  # bytes per second of its client; None until it is measured
        self.may_be_given_up = False  # by its client, because of a long wait

    def begin_storing(self) -> None:
        """The chunk is received. Raises SlowDown if the client has left after a wait."""
        self._issuer.begin_storing(self)

    def end(self) -> None:
        """Idempotent."""
        if not self._is_ended:
            self._is_ended = True
            self._issuer.end(self)

    @property
    def includes_commit(self) -> bool:
        """Whether the commit is a large part of the work. Otherwise the devices would be idle while it is awaited."""
        return not self.flow.name.is_large

    def wait_for_next(self, size: int) -> "Turn":
        """The turn of the next chunk of the same body, of `size` bytes. Waits without a limit."""
        return self._issuer.admit_next(self.call, self._body, size)

    def measure_rate(self, now_s: float) -> float:
        """Update and return `rate`."""
        left = self._body.length or 0
        seconds = now_s - self._measured_s
        latest = (self._left - left) / seconds
        weight = min(1.0, seconds / _RATE_SECONDS)
        self.rate = latest if self.rate is None else self.rate + (latest - self.rate) * weight
        self._left = left
        self._measured_s = now_s
        return self.rate
