"""Chooses the misplaced fragments to copy, and deletes those that were copied, on evidence of where the others are.

This is the only place where healing deletes an intact fragment of a blob that is in use. The rule is in
app/core/placement/move_rule.py. The evidence takes a few requests to each device for a whole batch.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from app.core import limits
from app.core.errors import StoreError
from app.core.model import BlobId
from app.core.placement.cluster_map import blob_id_of, fragment_index, group_of, profile_number_of
from app.core.placement.group_assignment import handoffs
from app.core.placement.move_rule import MoveRule
from app.ports.storage import BlobName
from app.services.healing import bulk
from app.services.healing.redundancy import (
    ClusterDeps,
    ClusterView,
    DeviceByNumber,
    FragmentLocations,
    FragmentPlace,
    TimeDeps,
    is_full,
    is_write_in_progress,
    query_device,
)
from app.services.healing.reserve import ReservingWriter, Target

_PLANS_MAX: Final = 16_384  # remembered, 1 KiB each; the blobs of a group are in few different states


class FragmentMove(NamedTuple):
    """A misplaced fragment on the device `source`. `is_held`: its home has it already. `frees`: see Target."""

    name: BlobName
    source: int
    home: int
    is_held: bool
    frees: int | None = None

    @property
    def target(self) -> Target:
        return Target(self.home, self.frees)


class _Survey:
    """What the devices have said about one blob. `sources`: the misplaced fragments that the caller knows of."""

    def __init__(self, view: ClusterView, name: BlobName) -> None:
        placement, blob_id = view.placement, blob_id_of(name.blob_id)
        profile = placement.profiles[profile_number_of(blob_id)]
        self.key = profile.width, group_of(blob_id, placement.groups)
        self.rule = MoveRule(placement, profile, view.homes(self.key))
        self.blob = FragmentLocations(BlobName(blob_id, name.chunk_id, name.ref_id))
        self.sources: list[FragmentPlace] = []

    def is_at_home(self, index: int) -> bool:
        return self.blob.is_on_device(index, self.rule.home(index))

    def empty_homes(self) -> list[FragmentPlace]:
        where, homes = self.blob.where, self.rule.homes
        places = ((index, homes[index % len(homes)]) for index in range(self.key[0]))
        return [(index, home) for index, home in places if home not in where.get(index, ())]

    def move(self, index: int, source: int) -> FragmentMove:
        return FragmentMove(self.blob.fragment(index), source, self.rule.home(index), self.is_at_home(index))

    def allows_deletion(self, *, is_exhaustive: bool) -> bool:
        rule, blob = self.rule, self.blob
        return is_full(rule.profile, rule.homes, blob) or rule.allows_deletion(blob.where, is_exhaustive=is_exhaustive)


class SafeMoves:
    """No method raises StoreError: a device that does not respond is evidence of nothing.

    `awaited`: the homes that had no room for a move; the caller empties it."""

    def __init__(
        self,
        cluster: ClusterDeps,
        device: DeviceByNumber,
        writer: ReservingWriter,
        clocks: TimeDeps,
        on_error: Callable[[int, StoreError], None],
    ) -> None:
        self._cluster = cluster
        self._device = device
        self._writer = writer
        self.awaited: set[Target] = set()
        self._clocks = clocks
        self._on_error = on_error
        self._epoch = -1
        self._epoch_ms = 0
        self._plans: dict[object, set[int]] = {}

    def follow_epoch(self, view: ClusterView) -> bool:
        """Return whether the epoch is new to this process."""
        is_new = self._epoch != view.placement.current.epoch
        if is_new:
            self._epoch, self._epoch_ms = view.placement.current.epoch, self._clocks.monotonic_ms()
            self._plans = {}
        return is_new

    def is_settled(self, view: ClusterView) -> bool:
        """Whether no other node can still use an older placement, by which a fragment's old place would be its home:
        this epoch has been known here for HEAL_EPOCH_SETTLE_SECONDS, and a manager confirms that it is the newest."""
        return (
            self._epoch == view.placement.current.epoch
            and self._clocks.monotonic_ms() - self._epoch_ms >= limits.HEAL_EPOCH_SETTLE_SECONDS * 1000
            and self._cluster.is_placement_confirmed()
        )

    def plan(self, view: ClusterView, number: int, names: Iterable[BlobName]) -> list[list[FragmentMove]]:
        """The moves of each blob that has a misplaced fragment among `names`, which are on the device `number`. They
        can include fragments on other devices. A fragment that could not be deleted after its move is left out, and
        so is one whose home has no room."""
        surveys = _surveys(view, ((name, number) for name in names))
        silent = self._ask(view, surveys, lambda one: [(index, one.rule.home(index)) for index, _ in one.sources])
        surveys = [one for one in surveys if not any(one.rule.home(index) in silent for index, _ in one.sources)]
        is_settled, moving = self.is_settled(view), _moving_indexes(view, surveys)
        plans, entangled = [], []
        for one in surveys:
            (index, _), *others = one.sources
            if not (others or one.is_at_home(index) or moving[one.key] - {index}):
                plans.append([one.move(index, number)])
            elif is_settled or not all(one.is_at_home(index) for index, _ in one.sources):
                entangled.append(one)
        self._locate(view, entangled)
        fitting = partial(self._fitting, is_settled=is_settled)
        moves = {one: fitting(self._moves_of(view, one)) for one in entangled}
        copied = [one for one, each in moves.items() if each and all(move.is_held for move in each)]
        deletable = set(self._deletable(view, copied))  # this may find further copies
        moves |= {one: fitting(self._moves_of(view, one)) if one in deletable else [] for one in copied}
        return list(filter(None, [*map(fitting, plans), *moves.values()]))

    def _fitting(self, moves: list[FragmentMove], *, is_settled: bool) -> list[FragmentMove]:
        """The moves of a blob, or only the copied ones if a home has no room. Nothing is freed before `is_settled`."""
        if is_settled:
            moves = [_with_freed_device(move, [each.source for each in moves]) for move in moves]
        return moves if all(map(self._has_room, moves)) else [move for move in moves if move.is_held]

    def _has_room(self, move: FragmentMove) -> bool:
        has_room = move.is_held or self._writer.has_room(move.target)
        if not has_room:
            self.awaited.add(move.target)
        return has_room

    def _moves_of(self, view: ClusterView, survey: _Survey) -> list[FragmentMove]:
        rule, where = survey.rule, survey.blob.where
        sources = {index: min(away) for index, each in where.items() if (away := each - {rule.home(index)})}
        own = {index: number for index, number in survey.sources if survey.blob.is_on_device(index, number)}
        movable = frozenset(
            index
            for index, source in sources.items()
            if survey.is_at_home(index) or rule.home(index) in view.with_room
            if self._has_room(_with_freed_device(survey.move(index, source), sources.values()))
        )
        places = frozenset((index, number) for index, each in where.items() for number in each)
        is_exhaustive = self._may_be_exhaustive(view, survey)
        chosen = set(filter(survey.is_at_home, own))
        for index in own:
            inputs = rule.profile.number, rule.homes, index, places, movable, is_exhaustive
            if inputs not in self._plans:
                self._plans = self._plans if len(self._plans) < _PLANS_MAX else {}
                self._plans[inputs] = rule.moved_with(index, where, movable, is_exhaustive=is_exhaustive)
            chosen |= self._plans[inputs]
        if chosen:  # the deletion relies on the copies of unfinished moves, so those are verified too
            chosen.update(filter(survey.is_at_home, sources))
        return [survey.move(index, own.get(index, sources[index])) for index in sorted(chosen)]

    def delete(self, verified: Sequence[FragmentMove], failed: Iterable[FragmentMove]) -> list[FragmentMove]:
        """Delete at their old places fragments that were just verified at their homes; returns those that are gone.

        The devices are asked only now. Of several nodes that delete fragments of one blob, the last to ask therefore
        finds all those fragments at their homes, and relies on no old place that another node deletes.

        `failed`: the other moves of these blobs. If one has left a copy, that may be damaged, so its blob waits.
        """
        view = self._cluster.view()
        moves = [move for move in verified if view.home(move.name.blob_id) == move.home != move.source]
        if not moves or not self.is_settled(view):
            return []
        surveys = _surveys(view, ((move.name, move.source) for move in moves))
        self._locate(view, surveys, finds_sources=False)
        deletable = {one.blob.blob_id: one for one in self._deletable(view, surveys)}

        def has_arrived(move: FragmentMove) -> bool:
            survey = deletable.get(blob_id_of(move.name.blob_id))
            return survey is not None and survey.is_at_home(fragment_index(move.name.blob_id))

        doubtful = {blob_id_of(move.name.blob_id) for move in failed if has_arrived(move)}
        by_source: dict[int, list[FragmentMove]] = defaultdict(list)
        for move in moves:
            if has_arrived(move) and blob_id_of(move.name.blob_id) not in doubtful:
                by_source[move.source].append(move)
        if not self.is_settled(self._cluster.view()):
            return []
        deleted = bulk.run_all(partial(self._delete_on, *each) for each in by_source.items())
        return [move for of_device in deleted for move in of_device]

    def _delete_on(self, number: int, moves: Sequence[FragmentMove]) -> list[FragmentMove]:
        try:
            outcomes = self._device(number).delete_bulk([move.name.blob_id for move in moves])
        except StoreError as error:
            self._on_error(number, error)
            return []
        return [move for move, is_deleted in zip(moves, outcomes, strict=True) if is_deleted]

    def _locate(self, view: ClusterView, surveys: Sequence[_Survey], *, finds_sources: bool = True) -> None:
        """Ask the homes, then the former homes, and then the first handoffs for the fragments that neither has."""
        self._ask(view, surveys, _Survey.empty_homes)
        if not finds_sources:
            surveys = [one for one in surveys if one.empty_homes()]
        holders = {key: view.placement.holders(*key) for key in {one.key for one in surveys}}

        def former_places(one: _Survey) -> Iterable[FragmentPlace]:
            places = ((index, number) for index, each in enumerate(holders[one.key]) for number in each)
            return {*one.sources, *((index, number) for index, number in places if number != one.rule.home(index))}

        def handoff_places(one: _Survey) -> Iterable[FragmentPlace]:
            missing = [index for index in range(one.key[0]) if index not in one.blob.where]
            numbers = handoffs(view.placement, one.blob.blob_id, one.key[0]) if missing else ()
            return [(index, number) for index in missing for number in numbers]

        self._ask(view, surveys, former_places)
        self._ask(view, surveys, handoff_places)

    def _deletable(self, view: ClusterView, located: Sequence[_Survey]) -> list[_Survey]:
        """The blobs for which the rule allows the deletion. All devices are asked about those that are weaker than at
        their homes: a fragment that protects one now may be anywhere."""
        weak = [one for one in located if not one.allows_deletion(is_exhaustive=False)]
        searched = [one for one in weak if self._may_be_exhaustive(view, one)]
        silent = self._ask(view, searched, lambda one: [(index, n) for n in view.up for index in range(one.key[0])])
        silent |= self._ask(view, searched, _Survey.empty_homes)  # a fragment may have moved home meanwhile
        allowed = (one for one in searched if one.allows_deletion(is_exhaustive=not silent))
        refused = set(weak).difference(allowed)
        return [one for one in located if one not in refused]

    def _may_be_exhaustive(self, view: ClusterView, survey: _Survey) -> bool:
        """Whether every device can be asked, and the blob's writer has finished."""
        return view.serving <= view.up and not is_write_in_progress(survey.blob.blob_id, self._clocks.sources.now_ms())

    def _ask(
        self, view: ClusterView, surveys: Iterable[_Survey], places: Callable[[_Survey], Iterable[FragmentPlace]]
    ) -> set[int]:
        """Add the fragments that are at these places to the surveys; returns the devices that did not respond."""
        wanted: dict[int, list[tuple[FragmentLocations, int]]] = defaultdict(list)
        for one in surveys:
            for index, number in places(one):
                wanted[number].append((one.blob, index))
        numbers = sorted(wanted.keys() & view.up)
        responses = bulk.run_all(partial(query_device, self._device, number, wanted[number]) for number in numbers)
        return wanted.keys() - {number for number, responded in zip(numbers, responses, strict=True) if responded}


def _with_freed_device(move: FragmentMove, sources: Collection[int]) -> FragmentMove:
    """A home that gives up another fragment of the blob takes no additional space."""
    return move._replace(frees=move.home if move.home in sources else move.source)


def _surveys(view: ClusterView, misplaced: Iterable[tuple[BlobName, int]]) -> list[_Survey]:
    """One for each blob. `misplaced`: fragments and their devices."""
    found: dict[BlobId, _Survey] = {}
    for name, number in misplaced:
        blob_id = blob_id_of(name.blob_id)
        if blob_id not in found:
            found[blob_id] = _Survey(view, name)
        found[blob_id].sources.append((fragment_index(name.blob_id), number))
    return list(found.values())


def _moving_indexes(view: ClusterView, surveys: Collection[_Survey]) -> Mapping[tuple[int, int], set[int]]:
    """By group, the fragments that have had another home since it was last complete."""
    return {
        key: {index for index, holders in enumerate(view.placement.holders(*key)) if len(holders) > 1}
        for key in {one.key for one in surveys}
    }
