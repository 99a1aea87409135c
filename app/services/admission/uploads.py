"""Gives each chunk of an upload a turn before it is received.

The workers of a node share one window (window.py). A chunk occupies a part of it from its turn until it is stored, and
a small object until it is committed. Without room, an upload waits before its body is read, in the order of flows.py.
Only the first chunk can be refused, so an admitted upload finishes.

A slow client must not keep the window from others. So a chunk that is being received counts only with what its client
sends in _HORIZON_SECONDS. Many such clients together can still fill the window.

Manual: docs/internals/admission.md.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

import gevent
from gevent.event import Event

from app.core import limits
from app.core.errors import S3Error
from app.core.limits import MIB
from app.core.model import Body
from app.ports.admission import NO_CLAIM, SharedLoad, Window, WorkerLoad
from app.services.admission import window
from app.services.admission.bottleneck import Bottleneck
from app.services.admission.flows import Flow, FlowName, Waiter
from app.services.admission.overload import LOAD_FRESH_MS, extended_overload
from app.services.context import RequestContext

_LARGE_BYTES: Final = MIB
_WAITING_MAX: Final = 4_096  # in one worker; a flow may take half of the places that the others leave
_QUIET_FLOWS_MAX: Final = 4  # with fewer flows, a lone small upload does not wait for a large chunk to end

_POLL_SECONDS: Final = 0.01  # while uploads wait: other workers cannot wake this one
_REVIEW_SECONDS: Final = 0.1  # between two measurements of the clients' rates
_CLAIM_FRESH_MS: Final = 250  # a worker that is silent for longer is not waited for
_CLAIM_SLACK_MS: Final = 100  # so that workers need not take turns for each small request

_GRACE_SECONDS: Final = 0.3  # for a client to show its rate
_RATE_SECONDS: Final = 0.5  # over which that rate is averaged
_HORIZON_SECONDS: Final = 4.0
_TRICKLE_BYTES_PER_S: Final = 2 * MIB  # while all clients together send less, no link is full
_PATIENT_SECONDS: Final = 1.0  # after a longer wait, the client may have left


class Turn:
    """The right to receive and store one chunk. It must be ended."""

    __slots__ = (
        "_admission",
        "_body",
        "_is_ended",
        "_left",
        "_measured_s",
        "begun_s",
        "charge",
        "cost",
        "flow",
        "rate",
        "waited",
    )

    def __init__(self, admission: "UploadAdmission", flow: Flow, cost: int, body: Body, now_s: float) -> None:
        self._admission = admission
        self._is_ended = False
        self._body = body
        self._left = body.length or 0
        self._measured_s = now_s
        self.flow = flow
        self.cost = cost
        self.charge = cost  # what it occupies of the window now
        self.begun_s = now_s  # of receiving, and then of storing
        self.rate: float | None = None  # bytes per second of its client; None until it is measured
        self.waited: RequestContext | None = None  # its request, if that may have been given up meanwhile

    def begin_storing(self) -> None:
        """The chunk is received. Raises SlowDown if the client has left after a wait."""
        self._admission.begin_storing(self)

    def end(self) -> None:
        """Idempotent."""
        if not self._is_ended:
            self._is_ended = True
            self._admission.end(self)

    @property
    def includes_commit(self) -> bool:
        """Whether the commit is a large part of the work. Otherwise the devices would be idle while it is awaited."""
        return not self.flow.name.is_large

    def wait_for_next(self, call: RequestContext, size: int) -> "Turn":
        """The turn of the next chunk of the same body, of `size` bytes. Waits without a limit."""
        return self._admission.admit_next(call, self._body, size)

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


class UploadAdmission:
    """One per S3 worker. `now_s`: the machine's monotonic clock. `on_refused(resource)` is called for each refusal."""

    def __init__(
        self,
        shared: SharedLoad,
        bottleneck: Bottleneck,
        now_s: Callable[[], float],
        on_refused: Callable[[str], object],
    ) -> None:
        self.bottleneck = bottleneck
        self._shared = shared
        self._now_s = now_s
        self._on_refused = on_refused
        self._flows: dict[FlowName, Flow] = {}
        self._receiving: set[Turn] = set()
        self._load = 0
        self._waiting = 0
        self._has_waiters = Event()
        self._is_watching = False

    def admit(self, call: RequestContext, body: Body, size: int) -> Turn:
        """The turn of the first chunk of a body of `size` bytes. Raises SlowDown after ADMISSION_SECONDS_MAX."""
        now_s = self._now_s()
        name = FlowName(call.caller.long_term_key, size >= _LARGE_BYTES)
        cost = window.cost_of(size)
        may_pass = not name.is_large and name not in self._flows and len(self._flows) < _QUIET_FLOWS_MAX
        flow = self._join(name, now_s)
        if self._has_room(flow, now_s) or may_pass:
            self._charge(flow, cost, now_s)
            return self._begin(flow, cost, body, now_s)
        if len(flow.new) >= _WAITING_MAX - self._waiting:
            self._leave(flow)
            raise self._refusal("too many uploads are waiting")
        with call.stages.timed("admission"):
            is_granted = self._wait(flow, flow.new, cost, limits.ADMISSION_SECONDS_MAX)
        if not is_granted:
            self._has_left(call, flow)
            raise self._refusal(f"the upload has waited for {limits.ADMISSION_SECONDS_MAX} s")
        turn = self._begin(flow, cost, body, self._now_s())
        turn.waited = call if turn.begun_s - now_s >= _PATIENT_SECONDS else None
        self._require_client(turn)
        return turn

    def admit_next(self, call: RequestContext, body: Body, size: int) -> Turn:
        """See Turn.wait_for_next."""
        now_s = self._now_s()
        cost = window.cost_of(size)
        flow = self._join(FlowName(call.caller.long_term_key, is_large=True), now_s)
        if self._has_room(flow, now_s):
            self._charge(flow, cost, now_s)
        else:
            with call.stages.timed("admission"):
                self._wait(flow, flow.continuing, cost, None)
        return self._begin(flow, cost, body, self._now_s())

    def begin_storing(self, turn: Turn) -> None:
        """See Turn."""
        self._require_client(turn)
        self._receiving.remove(turn)
        self.bottleneck.storing += 1
        turn.begun_s = self._now_s()
        if turn.charge != turn.cost:
            self._recharge(turn, turn.cost, turn.begun_s)

    def end(self, turn: Turn) -> None:
        """See Turn."""
        now_s = self._now_s()
        if turn in self._receiving:
            self._receiving.remove(turn)
        else:
            self.bottleneck.storing -= 1
            self._steer(turn.cost, now_s - turn.begun_s)
        self._recharge(turn, 0, now_s)
        self._leave(turn.flow)
        if self._waiting:
            self._grant(now_s)

    # The books of flows and turns.

    def _join(self, name: FlowName, now_s: float) -> Flow:
        flow = self._flows.get(name)
        if flow is None:
            flow = self._flows[name] = Flow(name, now_s)
        flow.chunks += 1
        if not self._is_watching:
            self._is_watching = True
            gevent.spawn(self._watch)
        return flow

    def _leave(self, flow: Flow) -> None:
        flow.chunks -= 1
        if not flow.chunks:
            del self._flows[flow.name]

    def _begin(self, flow: Flow, cost: int, body: Body, now_s: float) -> Turn:
        turn = Turn(self, flow, cost, body, now_s)
        self._receiving.add(turn)
        return turn

    def _charge(self, flow: Flow, more: int, now_s: float) -> None:
        flow.load += more
        self._load += more
        self._shared.set_load(int(now_s * 1000), self._load)

    def _recharge(self, turn: Turn, charge: int, now_s: float) -> None:
        self._charge(turn.flow, charge - turn.charge, now_s)
        turn.charge = charge

    # Waiting and refusals.

    def _has_room(self, flow: Flow, now_s: float) -> bool:
        """Whether a chunk may begin without waiting. If in doubt, `_grant` decides."""
        load, waiting = self._shared.totals()
        size, full_at_ms = self._shared.window
        now_ms = int(now_s * 1000)
        if not size or now_ms - full_at_ms > window.KEPT_MS:
            size = window.after_rest(size, load)
            self._shared.window = Window(size, now_ms)
        return load < size and not waiting and not self._lacks_memory(flow)

    def _lacks_memory(self, flow: Flow) -> bool:
        return flow.name.is_large and self.bottleneck.is_memory_short()

    def _wait(self, flow: Flow, queue: deque[Waiter], cost: int, seconds: float | None) -> bool:
        """Wait until `cost` is charged to the flow. Otherwise the chunk has left the flow."""
        waiter = Waiter(cost, self._now_s())
        queue.append(waiter)
        self._waiting += 1
        self._has_waiters.set()
        self._grant(waiter.since_s)
        try:
            waiter.granted.wait(seconds)
        except BaseException:
            self._withdraw(flow, queue, waiter)
            raise
        if waiter.granted.is_set():
            return True
        self._withdraw(flow, queue, waiter)
        return False

    def _withdraw(self, flow: Flow, queue: deque[Waiter], waiter: Waiter) -> None:
        if waiter.granted.is_set():
            self._charge(flow, -waiter.cost, self._now_s())
        else:
            queue.remove(waiter)
            self._waiting -= 1
        self._leave(flow)
        self._grant(self._now_s())

    def _grant(self, now_s: float) -> None:
        """Fill the window, unless it is another worker's turn, and publish what still waits."""
        now_ms = int(now_s * 1000)
        others = self._shared.others()
        room = self._shared.window.size - sum(each.load for each in others if now_ms - each.at_ms < LOAD_FRESH_MS)
        rivals = [each for each in others if each.claim != NO_CLAIM and now_ms - each.at_ms < _CLAIM_FRESH_MS]
        flow = self._next_flow()
        while flow is not None and self._load < room and not any(_goes_first(each, flow) for each in rivals):
            waiter = flow.take_next(now_s)
            flow.served_s = now_s
            self._waiting -= 1
            self._charge(flow, waiter.cost, now_s)
            waiter.granted.set()
            flow = self._next_flow()
        own = WorkerLoad(now_ms, self._load, self._waiting)
        if flow is not None:
            own = own._replace(claim=flow.load, claim_since_ms=int(flow.served_s * 1000))
        self._shared.publish(own)

    def _next_flow(self) -> Flow | None:
        ready = (flow for flow in self._flows.values() if flow.is_waiting and not self._lacks_memory(flow))
        return min(ready, key=Flow.claim, default=None)

    def _require_client(self, turn: Turn) -> None:
        if turn.waited is not None and self._has_left(turn.waited, turn.flow):
            turn.end()
            raise self._refusal("the client closed its connection while the upload was waiting")

    def _has_left(self, call: RequestContext, flow: Flow) -> bool:
        if not call.has_client_left():
            return False
        flow.newest_first_until_s = self._now_s() + limits.ADMISSION_SECONDS_MAX
        return True

    def _refusal(self, reason: str) -> S3Error:
        resource = self._shared.resource
        self._shared.count_refusal()
        self._on_refused(resource)
        return S3Error("SlowDown", reason=f"{reason}; the limiting resource is: {resource}")

    # Steering the window.

    def _steer(self, cost: int, seconds: float) -> None:
        load, waiting = self._shared.totals()
        if seconds > window.TARGET_SECONDS:
            self._resize(window.after_slow_chunk(self._shared.window.size, load, cost, seconds))
        elif waiting:
            self._resize(window.after_fast_chunk(self._shared.window.size, load, cost, seconds))

    def _resize(self, size: int) -> None:
        self._shared.window = Window(size, int(self._now_s() * 1000))

    def _watch(self) -> None:
        """Runs while this worker has uploads."""
        sampled_s = self._now_s()
        reviewed_s = sampled_s
        try:
            while self._flows:
                interval_s = self._pause()
                now_s = self._now_s()
                if self._load and self._shared.totals()[1]:
                    self._shared.resource = self.bottleneck.sample(now_s - sampled_s, interval_s)
                sampled_s = now_s
                if now_s - reviewed_s >= _REVIEW_SECONDS:
                    reviewed_s = now_s
                    self._review_clients(now_s)
                    self._record_waits(now_s)
                self._grant(now_s)
        finally:
            self._is_watching = False

    def _pause(self) -> float:
        """Returns the longest time that it should have taken."""
        if self._waiting:
            gevent.sleep(_POLL_SECONDS)
            return _POLL_SECONDS
        self._has_waiters.clear()
        self._has_waiters.wait(_REVIEW_SECONDS)
        return _REVIEW_SECONDS

    def _review_clients(self, now_s: float) -> None:
        """Charge the chunks that are being received by the rates of their clients.

        Clients that send next to nothing prove no limit, and complete no chunk that would enlarge the window. What they
        give back therefore enlarges it, or a crowd of them would be admitted only a few at a time.
        """
        load, waiting = self._shared.totals()
        inflow = 0.0
        unused = 0
        for turn in self._receiving:
            if now_s - turn.begun_s >= _GRACE_SECONDS:
                is_new = turn.rate is None
                rate = turn.measure_rate(now_s)
                self._recharge(turn, min(turn.cost, int(rate * _HORIZON_SECONDS)), now_s)
                inflow += rate
                unused += turn.cost - turn.charge if is_new else 0
        if unused and waiting and inflow < _TRICKLE_BYTES_PER_S and not self.bottleneck.storing:
            self._resize(window.enlarged(self._shared.window.size, load, unused))

    def _record_waits(self, now_s: float) -> None:
        queues = [queue for flow in self._flows.values() for queue in (flow.new, flow.continuing) if queue]
        if queues:
            self._resize(self._shared.window.size)
            waited_s = now_s - min(queue[0].since_s for queue in queues)
            self._shared.overload = extended_overload(self._shared.overload, waited_s, int(now_s * 1000))


def _goes_first(rival: WorkerLoad, flow: Flow) -> bool:
    """Whether another worker's flow has less than half the load, or has waited longer when both have none."""
    if rival.claim == flow.load == 0:
        return rival.claim_since_ms + _CLAIM_SLACK_MS < flow.served_s * 1000
    return 2 * rival.claim < flow.load
