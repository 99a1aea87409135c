"""Puts the choice of a profile into words: for `cluster profiles`, and as a condition of the status."""

from collections.abc import Iterator
from typing import Any, Final

from app.core.cluster import ClusterState
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.limits import INLINE_BYTES_MAX
from app.core.placement.capacity import ROUNDING
from app.core.placement.cluster_map import NO_COMPRESSION, STANDARD, Placement, Profile
from app.core.placement.profile_choice import GAIN_PERCENT_MIN, ProfileChoice, Suggestion, choose_profile
from app.core.placement.upload_reserve import measured_devices
from app.core.placement.zones import devices_in
from app.core.sizes import rounded_size
from app.ports.storage import DEVICE_UP
from app.services.cluster.last_copies import Health

_NO_CHOICE: Final = (
    "Profiles are suggested once devices are in service, none is marked out, and no change is queued. "
    "`zapfs admin check` shows the next step."
)


class ProfileAdvice:
    """The status computes a choice only once for each change of the layout or the profiles."""

    def __init__(self, *, is_cluster: bool) -> None:
        self._is_cluster = is_cluster
        self._inputs: object = None
        self._mention = ""

    def conditions(self, placement: Placement, health: Health) -> list[Condition]:
        """Nothing until every device has reported its size, and while one is down: that is no time for a change."""
        working = sum(report.status == DEVICE_UP for report in measured_devices(placement, health).values())
        if working < len(devices_in(placement)):
            return []
        inputs = placement.current, placement.devices, placement.nodes, placement.classes, placement.staged
        if self._inputs != inputs:
            choice = choose_profile(placement, health, is_cluster=self._is_cluster)
            self._inputs, self._mention = inputs, _mention(choice) if choice else ""
        return codes.MORE_SPACE_POSSIBLE.each([self._mention])

    def report(self, state: ClusterState, health: Health) -> dict[str, Any]:
        """For the admin API. `suggestions`: a row for each profile. `advice`: sentences about the recommended one.
        `mention`: the message of the condition, "" unless the gain is clear."""
        choice = choose_profile(state.placement, health, is_cluster=self._is_cluster)
        if choice is None:
            return {"suggestions": [], "advice": [_NO_CHOICE], "mention": ""}
        is_kept = choice.recommended == choice.present
        return {
            "suggestions": [self._row(one, choice) for one in choice.suggestions],
            "advice": list(self._reasons_to_keep(choice, state) if is_kept else self._steps_to_change(choice, state)),
            "mention": _mention(choice),
        }

    def _row(self, one: Suggestion, choice: ProfileChoice) -> dict[str, Any]:
        of_cluster = {
            "hosts_may_fail": one.margin.hosts,
            "zones_may_fail": one.margin.zones,
            "survives_host_and_disk": one.survives_host_and_disk,
            "writes_with_host_down": one.writes_after_failure,
        }
        return {
            "redundancy": one.profile.text,
            "in_force": one == choice.present,
            "recommended": one == choice.recommended,
            "bytes_usable": one.usable_bytes,
            "usable_percent": round(100 * one.usable_bytes / max(1, choice.raw_bytes)),
            "disks_may_fail": one.margin.disks,
            **(of_cluster if self._is_cluster else {"writes_with_disk_down": one.writes_after_failure}),
            "command": _command(one.profile),
        }

    def _reasons_to_keep(self, choice: ProfileChoice, state: ClusterState) -> Iterator[str]:
        present = choice.present
        largest = next((one for one in reversed(choice.suggestions) if one.writes_after_failure), present)
        yield f"Recommended: keep {present.profile.text}."
        if largest.usable_bytes > present.usable_bytes * ROUNDING:
            gain = largest.gain_percent(present)
            small = [f"less than {GAIN_PERCENT_MIN} % is rarely worth a change"] if gain < GAIN_PERCENT_MIN else []
            buts = "".join(f", but {why}" for why in [*self._lost_safety(present, largest), *small][:1])
            yield f"That gives up space: {largest.profile.text} holds {gain} % more{buts}."
        if self._is_cluster and len({device.node_id for device in devices_in(state.placement)}) < 3:
            yield "Erasure coding is recommended only once three machines have devices."

    def _steps_to_change(self, choice: ProfileChoice, state: ClusterState) -> Iterator[str]:
        present, new = choice.present, choice.recommended
        gain = new.gain_percent(present)
        weakness = next(self._lost_safety(new, present), "it has less redundancy")
        reason = f"It holds {gain} % more than {present.profile.text}"
        if gain < GAIN_PERCENT_MIN:
            reason = f"{present.profile.text} is not recommended, because {weakness}"
        yield f"Recommended: {new.profile.text}. {reason}."
        if costs := [*self._lost_safety(present, new), *self._other_costs(present, new, state)]:
            yield f"What {new.profile.text} gives up:"
            yield from (f"  - {cost}" for cost in costs)
        yield f"To use it for new objects, run `{_command(new.profile)}`."
        yield "Existing objects stay readable, and keep their present redundancy and size."
        yield f"To rewrite them too, in the background, run `{_command(new.profile)} --convert` instead."
        yield "Then take a new backup: converted objects are unreadable with one that lacks their profile."

    def _lost_safety(self, before: Suggestion, after: Suggestion) -> Iterator[str]:
        """What `before` withstands and `after` does not, the most important first."""
        if before.writes_after_failure and not after.writes_after_failure:
            yield f"it refuses uploads while a {'machine' if self._is_cluster else 'disk'} is down"
        if before.survives_host_and_disk and not after.survives_host_and_disk:
            yield "it does not survive the loss of a machine and a further disk"
        for unit, had, has in zip(("machine", "disk", "zone"), before.margin, after.margin, strict=True):
            if has < had:
                yield f"it survives the loss of {has or 'no'} {unit}{'s' * (has > 1)} instead of {had}"
        if before.survives_zone and after.margin.zones and not after.survives_zone:
            yield "it refuses uploads while a zone is down"

    def _other_costs(self, present: Suggestion, new: Suggestion, state: ClusterState) -> Iterator[str]:
        before, after = present.profile, new.profile
        if new.usable_bytes * ROUNDING < present.usable_bytes:
            yield f"it holds {-new.gain_percent(present)} % less"
        if after.erasure and not before.erasure and self._is_cluster:
            recovery = "`zapfs node continue-alone` recovers" if state.roster.revision else "the database has"
            yield (
                f"one machine alone cannot read the objects: {recovery} only those up to "
                f"{rounded_size(after.inline_bytes)}, and the rest needs the other disks or a backup"
            )
        if self._is_cluster and new.margin[0] == 1 < present.margin[0]:
            yield "the verdict is `critical` whenever a machine is down, even for a restart"
        if after.needed > before.needed:
            yield f"reading or repairing a chunk takes {after.needed} disks instead of {before.needed}"
        if after.width > before.width:
            yield f"writing a chunk takes {after.width} disks instead of {before.width}, and small objects gain little"
        if self._is_cluster and state.placement.automatic:
            yield f"{STANDARD} no longer changes by itself with the number of machines"


def _mention(choice: ProfileChoice) -> str:
    present, recommended = choice.present, choice.recommended
    gain = recommended.gain_percent(present)
    text = f"the disks would hold {gain} % more with {recommended.profile.text} than with {present.profile.text}"
    return text if gain >= GAIN_PERCENT_MIN else ""


def _command(profile: Profile) -> str:
    """It repeats the options of the present profile, which would otherwise be reset."""
    redundancy = profile.text if profile.erasure else profile.width
    compression = "" if profile.compression == NO_COMPRESSION else f" --compression {profile.compression}"
    inline = "" if profile.inline_bytes == INLINE_BYTES_MAX else f" --inline {profile.inline_bytes}"
    return f"zapfs admin cluster profile {STANDARD} {redundancy}{compression}{inline}"
