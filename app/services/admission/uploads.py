"""Gives each chunk of an upload a turn before it is received.

The workers of a node share one window (window.py). A chunk occupies a part of it from its turn until it is stored, and
a small object until it is committed. Without room, an upload waits before its body is read, in the order of flows.py.
Only the first chunk can be refused, so an admitted upload finishes.

A slow client must not keep the window from others. So a chunk that is being received counts only with what its client
sends in a few seconds, and the window grows while the node only waits for its clients. Why they are slow is not known
here: a full link looks the same.

Manual: docs/internals/admission.md.
"""

from bisect import insort
from collections import deque
from collections.abc import Callable
from operator import attrgetter
from typing import Final

import gevent
import xxhash
from gevent.event import Event

from app.core import limits
from app.core.callbacks import always_false
from app.core.errors import S3Error
from app.core.limits import MIB
from app.core.model import Body
from app.ports.admission import NO_CLAIM, PROCESSORS, SharedLoad, Window, WorkerLoad
from app.runtime.tasks import wait_or_set
from app.services.admission import window
from app.services.admission.bottleneck import Bottleneck
from app.services.admission.flows import Flow, FlowName, Waiter
from app.services.admission.overload import LOAD_FRESH_MS, extended_overload
from app.services.admission.turn import Turn
from app.services.context import RequestContext

_LARGE_BYTES: Final = MIB
_WAITING_MAX: Final = 4_096  # in one worker; a flow may take half of the places that the others leave
_QUIET_FLOWS_MAX: Final = 4  # with fewer flows, a lone small upload does not wait for a large chunk to end

_POLL_SECONDS: Final = 0.01  # while uploads wait: other workers cannot wake this one
_REVIEW_SECONDS: Final = 0.1  # between two measurements of the clients' rates
_CLAIM_FRESH_MS: Final = 250  # a worker that is silent for longer is not waited for
_CLAIM_SLACK_MS: Final = 100  # so that workers need not take turns for each small request

_GRACE_SECONDS: Final = 0.3  # for a client to show its rate
_HORIZON_SECONDS: Final = 4.0  # a chunk that is being received counts with what its client sends in this time
_IDLE_MS: Final = 300  # in which a node with a full window has only waited for clients; then the window grows
_PATIENT_SECONDS: Final = 1.0  # after a longer wait, the client may have left
# Clients often leave together. Their responses and log lines are spread out, so that they do not delay other requests.
_DROP_SECONDS: Final = 0.02  # for each upload that still waits
_DROP_SECONDS_MAX: Final = 15.0
_STOPPING_SECONDS: Final = 10.0  # a third of the default time for a graceful stop
_PLACE_KEPT_SECONDS: Final = 3_600.0  # from the first attempt of an upload
_SINCE: Final = attrgetter("since_s")


class UploadAdmission:
    """One per S3 worker. `now_s`: the machine's monotonic clock. `on_refused(resource)` is called for each refusal.

    `is_stopping()`: the worker accepts no further requests, and will soon close its connections.
    """

    def __init__(
        self,
        shared: SharedLoad,
        bottleneck: Bottleneck,
        now_s: Callable[[], float],
        on_refused: Callable[[str], object],
        is_stopping: Callable[[], bool] = always_false,
    ) -> None:
        self.bottleneck = bottleneck
        self._shared = shared
        self._now_s = now_s
        self._on_refused = on_refused
        self._is_stopping = is_stopping
        self._stopping_since_s: float | None = None
        self._flows: dict[FlowName, Flow] = {}
        self._receiving: set[Turn] = set()
        self._load = 0
        self._waiting = 0
        self._has_waiters = Event()
        self._is_watching = False

    def admit(self, call: RequestContext, body: Body, size: int) -> Turn:
        """The turn of the first chunk of a body of `size` bytes.

        Raises SlowDown after ADMISSION_SECONDS_MAX, which include the wait of a new connection.
        """
        now_s = self._now_s()
        name = FlowName(call.caller.long_term_key, size >= _LARGE_BYTES)
        cost = window.cost_of(size)
        may_pass = not name.is_large and name not in self._flows and len(self._flows) < _QUIET_FLOWS_MAX
        flow = self._join(name, now_s)
        if self._has_room(flow, now_s) or may_pass:
            self._charge(flow, cost, now_s)
            return self._begin(flow, cost, call, body, now_s)
        if len(flow.new) >= _WAITING_MAX - self._waiting:
            self._leave(flow)
            raise self._refusal("too many uploads are waiting")
        upload = _hash_of(call)
        waiter = Waiter(cost, self._first_attempt_s(upload, now_s - call.waited_s))
        with call.stages.timed("admission"):
            is_granted = self._wait(flow, flow.new, waiter, max(0.0, limits.ADMISSION_SECONDS_MAX - call.waited_s))
        if not is_granted:
            self._has_left(call, flow)
            self._shared.keep_place(upload, int(waiter.since_s * 1000))
            raise self._refusal(
                "the worker is stopping"
                if waiter.is_refused
                else f"the upload has waited for {limits.ADMISSION_SECONDS_MAX} s"
            )
        turn = self._begin(flow, cost, call, body, self._now_s())
        turn.may_be_given_up = turn.begun_s - now_s >= _PATIENT_SECONDS or now_s < flow.newest_first_until_s
        self._require_client(turn, min(_DROP_SECONDS_MAX, self._waiting * _DROP_SECONDS))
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
                self._wait(flow, flow.continuing, Waiter(cost, now_s), None)
        return self._begin(flow, cost, call, body, self._now_s())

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
            self._steer(turn, now_s - turn.begun_s)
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

    def _begin(self, flow: Flow, cost: int, call: RequestContext, body: Body, now_s: float) -> Turn:
        turn = Turn(self, flow, cost, call, body, now_s)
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
        return load < size and not waiting and not self._is_held(flow)

    def _is_held(self, flow: Flow) -> bool:
        """Whether the flow's next chunk lacks memory."""
        return flow.name.is_large and self.bottleneck.is_memory_short()

    def _first_attempt_s(self, upload: int, now_s: float) -> float:
        """A retry keeps its place. Otherwise some uploads of a long queue would be refused until their clients fail."""
        since_ms = self._shared.take_place(upload)
        return now_s if since_ms is None or now_s - since_ms / 1000 > _PLACE_KEPT_SECONDS else since_ms / 1000

    def _wait(self, flow: Flow, queue: deque[Waiter], waiter: Waiter, seconds: float | None) -> bool:
        """Wait until the waiter's cost is charged to the flow. Otherwise the chunk has left the flow."""
        if not self._shared.totals()[1]:
            self._shared.busy_at_ms = int(self._now_s() * 1000)
        insort(queue, waiter, key=_SINCE)
        self._waiting += 1
        self._has_waiters.set()
        self._grant(self._now_s())
        try:
            waiter.woken.wait(seconds)
        except BaseException:
            self._withdraw(flow, queue, waiter)
            raise
        if waiter.is_granted:
            return True
        self._withdraw(flow, queue, waiter)
        return False

    def _withdraw(self, flow: Flow, queue: deque[Waiter], waiter: Waiter) -> None:
        if waiter.is_granted:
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
            waiter.grant()
            flow = self._next_flow()
        own = WorkerLoad(now_ms, self._load, self._waiting)
        if flow is not None:
            own = own._replace(claim=flow.load, claim_since_ms=int(flow.served_s * 1000))
        self._shared.publish(own)

    def _next_flow(self) -> Flow | None:
        ready = (flow for flow in self._flows.values() if flow.is_waiting and not self._is_held(flow))
        return min(ready, key=Flow.claim, default=None)

    def _refuse_if_stopping(self, now_s: float) -> None:
        """A short queue is still served. A long one would be cut off together with the admitted uploads."""
        if not self._is_stopping():
            return
        self._stopping_since_s = self._stopping_since_s or now_s
        if now_s - self._stopping_since_s >= _STOPPING_SECONDS:
            for flow in self._flows.values():
                for waiter in flow.new:
                    waiter.refuse()

    def _require_client(self, turn: Turn, delay_s: float = 0.0) -> None:
        if turn.may_be_given_up and self._has_left(turn.call, turn.flow):
            turn.end()
            gevent.sleep(delay_s)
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

    def _steer(self, turn: Turn, seconds: float) -> None:
        load, waiting = self._shared.totals()
        if seconds > window.TARGET_SECONDS:
            is_busy = not turn.flow.name.is_large and self._shared.resource == PROCESSORS
            self._resize(window.after_slow_chunk(self._shared.window.size, load, turn.cost, seconds, is_busy=is_busy))
        elif waiting:
            self._resize(window.after_fast_chunk(self._shared.window.size, load, turn.cost, seconds))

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
                    self._grow_if_idle(int(now_s * 1000), now_s - reviewed_s)
                    reviewed_s = now_s
                    self._review_clients(now_s)
                    self._record_waits(now_s)
                    self._refuse_if_stopping(now_s)
                self._grant(now_s)
        finally:
            self._is_watching = False

    def _pause(self) -> float:
        """Returns the longest time that it should have taken."""
        if self._waiting:
            gevent.sleep(_POLL_SECONDS)
            return _POLL_SECONDS
        self._has_waiters.clear()
        wait_or_set(self._has_waiters, _REVIEW_SECONDS)
        return _REVIEW_SECONDS

    def _review_clients(self, now_s: float) -> None:
        """Charge the chunks that are being received by the rates of their clients."""
        for turn in self._receiving:
            if now_s - turn.begun_s >= _GRACE_SECONDS:
                self._recharge(turn, min(turn.cost, int(turn.measure_rate(now_s) * _HORIZON_SECONDS)), now_s)

    def _grow_if_idle(self, now_ms: int, elapsed_s: float) -> None:
        """Slow clients can fill the window long before they complete a chunk that would enlarge it.

        Busy processors also make chunks arrive slowly, but further chunks would then only add to the work.
        """
        load, waiting = self._shared.totals()
        if 2 * self.bottleneck.take_late_seconds() >= elapsed_s or self.bottleneck.storing:
            self._shared.busy_at_ms = now_ms
        elif waiting and now_ms - self._shared.busy_at_ms >= _IDLE_MS:
            self._shared.busy_at_ms = now_ms
            self._resize(window.after_idle_time(self._shared.window.size, load))

    def _record_waits(self, now_s: float) -> None:
        queues = [queue for flow in self._flows.values() for queue in (flow.new, flow.continuing) if queue]
        if queues:
            self._resize(self._shared.window.size)
            waited_s = now_s - min(queue[0].since_s for queue in queues)
            self._shared.overload = extended_overload(self._shared.overload, waited_s, int(now_s * 1000))


def _hash_of(call: RequestContext) -> int:
    """The same for all attempts of an upload. Positive, and below 2**63."""
    name = f"{call.caller.long_term_key} {call.target}"
    return xxhash.xxh3_64_intdigest(name.encode(errors="replace")) >> 1 or 1


def _goes_first(rival: WorkerLoad, flow: Flow) -> bool:
    """Whether another worker's flow has less than half the load, or has waited longer when both have none."""
    if rival.claim == flow.load == 0:
        return rival.claim_since_ms + _CLAIM_SLACK_MS < flow.served_s * 1000
    return 2 * rival.claim < flow.load
