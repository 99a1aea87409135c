"""The progress of a follower, the status that both sites derive from it, and the requests of operators."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from app.core.cluster.site import FOLLOWER, FORMER, HANDOVER, PRIMARY, Site
from app.core.harm import EXPIRED, Harm
from app.core.health import codes
from app.core.health.conditions import Condition
from app.core.model import iso_time

LAG_SECONDS_MAX: Final = 60
CLOCKS_APART_MS_MAX: Final = 10_000  # synchronized clocks differ by milliseconds
_IDENTITIES_LAG_MS_MAX: Final = 15_000
_CLOCK_SET_BACK: Final = "the clock was set back, so the time up to which the copy is complete is unknown"


class FollowerProgress(NamedTuple):
    """A follower stores it and reports it to the primary, so its fields cannot be renamed."""

    term: str = ""
    turn: int = 0  # of the last page of changes
    queue: str = ""  # the primary's; when that changes, all buckets are compared
    era: int = 0  # of the follower's database
    complete_ms: int = 0  # every write acknowledged before this time is at the follower; 0 during the first copy
    contact_ms: int = 0  # when the sites last exchanged a message
    problem: str = ""  # why the last pass failed
    is_refused: bool = False  # the problem needs an operator
    failing_keys: int = 0
    failure: str = ""  # of one of them
    is_comparing: bool = False
    is_behind: bool = False  # a comparison is expected to find differences
    audit_ms: int = 0  # when the last comparison of all buckets began
    total_versions: int = 0  # at the primary, at that time
    total_bytes: int = 0
    differences: int = 0  # found since that time
    difference: str = ""  # the last of them
    identities: str = ""  # in a report: as in Site
    identities_ms: int = 0  # at the primary: when a report last had the present users and keys
    # Release 0.6.0 neither sends nor keeps the following fields.
    clock_ms: int = 0  # by which the primary's clock is ahead of the follower's
    features: Sequence[str] | None = None  # of the primary; see app/sites/fitness.py
    harms: Sequence[Mapping[str, Any]] | None = None  # that a switch would do, as of the follower's last check
    has_kept: bool = False  # a COMPLIANCE lock has prevented a change of the primary
    was_complete: bool = False  # in this term; `complete_ms` can return to 0

    @property
    def is_first_copy(self) -> bool:
        """Whether the copy has never been complete. No message of the primary makes that true again."""
        return not (self.complete_ms or self.was_complete)

    def proven_ms(self, now_ms: int) -> int:
        """The time in `complete_ms`, or 0 if that is in the future. It then comes from a wrong clock."""
        return 0 if self.complete_ms > now_ms + CLOCKS_APART_MS_MAX else self.complete_ms

    def known_harms(self) -> list[Harm]:
        """Those of the last check."""
        return [Harm.from_json(each) for each in self.harms or ()]

    def clock_harms(self) -> list[Harm]:
        """That of a switch between sites whose clocks differ."""
        if abs(self.clock_ms) <= CLOCKS_APART_MS_MAX:
            return []
        text = f"objects and locks that may expire at the wrong time, because {_clocks_text(int(self.clock_ms / 1000))}"
        return [Harm(EXPIRED, text, 0, complete=False)]


class SiteStatus(NamedTuple):
    """The fields are described by SiteShape of the admin API."""

    role: str = ""
    other_site: str = ""
    since_ms: int = 0
    complete_ms: int = 0
    lag_s: int = 0
    contact_ms: int = 0
    is_silent: bool = False
    problem: str = ""
    is_refused: bool = False
    is_first_copy: bool = False
    is_comparing: bool = False
    is_changing: bool = False
    awaits_other_site: bool = False
    is_forced: bool = False
    has_undelivered_identities: bool = False
    failing_keys: int = 0
    failure: str = ""
    compared_ms: int = 0
    differences: int = 0
    difference: str = ""
    bytes_per_s: int = 0
    versions: int = 0
    stored_bytes: int = 0
    total_versions: int = 0
    total_bytes: int = 0
    can_take_over: str = ""
    obstacles: tuple[str, ...] = ()
    clock_difference_s: int = 0
    rival: str = ""

    @property
    def has_follower(self) -> bool:
        """Whether one of the two sites follows the other."""
        return self.role in (PRIMARY, HANDOVER, FOLLOWER) and not self.is_forced


class FollowRequest(NamedTuple):
    """A request to follow another site. `master_keys`: of the primary. They are not stored."""

    url: str
    authorities: str
    master_keys: tuple[bytes, ...]
    bytes_per_s: int = 0
    allow: tuple[str, ...] = ()
    dry_run: bool = False


class PromoteRequest(NamedTuple):
    """A request to become the primary. `url`, `authorities`: the follower's own address."""

    url: str = ""
    authorities: str = ""
    allow: tuple[str, ...] = ()
    force: bool = False
    dry_run: bool = False


class SitePreview(NamedTuple):
    """The fields are described by SitePreviewShape of the admin API."""

    harm: tuple[Harm, ...]
    is_planned: bool = False
    evidence: str = ""
    complete_ms: int = 0
    generated_key: str = ""
    unfollowed_keys: tuple[str, ...] = ()
    pauses_lifecycle: bool = False
    is_unchecked: bool = False


def status_of(site: Site, progress: FollowerProgress, identities: str, now_ms: int) -> SiteStatus:
    """The status, without what needs a scan of the buckets. `identities`: the present digest of a primary."""
    basic = SiteStatus(site.role, site.peer.url, site.since_ms, site.complete_ms)
    if site.role in ("", FORMER):
        return basic
    if site.peer_role == FORMER:
        return basic._replace(awaits_other_site=True, is_forced=True)
    has_reported = bool(progress.contact_ms)
    is_outdated = site.role == PRIMARY and has_reported and progress.identities != identities
    complete_ms = progress.proven_ms(now_ms)
    ahead_ms = max(0, -progress.clock_ms if site.role == FOLLOWER else progress.clock_ms)  # of the clock of that time
    status = basic._replace(
        complete_ms=complete_ms,
        lag_s=max(0, now_ms - ahead_ms - complete_ms if complete_ms else now_ms - site.since_ms) // 1000,
        contact_ms=progress.contact_ms,
        is_silent=_is_older(progress.contact_ms or site.since_ms, now_ms, LAG_SECONDS_MAX * 1000),
        problem=progress.problem if complete_ms == progress.complete_ms else _CLOCK_SET_BACK,
        is_refused=progress.is_refused,
        is_first_copy=progress.is_first_copy,
        is_comparing=progress.is_comparing,
        is_changing=site.role == HANDOVER or bool(site.switch_until_ms),
        awaits_other_site=bool(site.peer_role),
        has_undelivered_identities=is_outdated
        and _is_older(progress.identities_ms or site.since_ms, now_ms, _IDENTITIES_LAG_MS_MAX),
        failing_keys=progress.failing_keys,
        failure=progress.failure,
        compared_ms=progress.audit_ms,
        differences=progress.differences,
        difference=progress.difference,
        bytes_per_s=site.bytes_per_s,
        total_versions=progress.total_versions,
        total_bytes=progress.total_bytes,
        obstacles=tuple(map(_obstacle, progress.known_harms())),
        clock_difference_s=int(progress.clock_ms / 1000) if progress.clock_harms() else 0,
    )
    return status._replace(can_take_over=_can_take_over(status, progress))


def _is_older(stamp_ms: int, now_ms: int, age_ms: int) -> bool:
    """A stamp in the future is of unknown age."""
    return not -CLOCKS_APART_MS_MAX <= now_ms - stamp_ms <= age_ms


def _obstacle(harm: Harm) -> str:
    return f"{harm.explanation}: {', '.join(harm.examples) or harm.total or 'not counted yet'}"


def _clocks_text(ahead_s: int) -> str:
    return f"the primary's clock is {abs(ahead_s)} s {'ahead of' if ahead_s > 0 else 'behind'} the follower's"


def _can_take_over(status: SiteStatus, progress: FollowerProgress) -> str:
    is_behind = not status.complete_ms or status.lag_s > LAG_SECONDS_MAX or progress.is_behind
    is_stuck = status.is_silent or status.is_refused or status.failing_keys
    if is_behind or is_stuck or status.obstacles or status.clock_difference_s:
        return "no"
    return "unchecked" if progress.harms is None or progress.features is None else "yes"


def role_conditions(site: Site) -> Iterator[Condition]:
    """Those that need no database."""
    if site.role == FOLLOWER:
        yield codes.SITE_READ_ONLY()
    elif site.role == HANDOVER:
        yield codes.SITE_DEMOTED(
            "this site is read-only, because its follower is taking over",
            remedy="wait for the switch. If the follower is lost, run `zapfs backup promote --force --allow deleted`",
        )
    elif site.role == FORMER:
        yield codes.SITE_DEMOTED()


def follower_conditions(status: SiteStatus) -> Iterator[Condition]:
    """The same at both sites, as far as the follower can report."""
    cause = f": {status.problem}" if status.problem else ""
    if status.awaits_other_site and status.is_forced:
        yield codes.FORMER_PRIMARY_WRITABLE(f"{codes.FORMER_PRIMARY_WRITABLE.summary}{cause}")
    if status.rival:
        yield codes.TWO_PRIMARIES(f"{codes.TWO_PRIMARIES.summary}: {status.rival}")
    if not status.has_follower:
        return
    yield from _lag_conditions(status, cause)
    if status.has_undelivered_identities:
        yield codes.FOLLOWER_IDENTITIES_OUTDATED()
    if status.failing_keys:
        yield codes.FOLLOWER_KEYS_FAILING(f"the follower cannot copy {status.failing_keys} keys; {status.failure}")
    if status.differences:
        yield codes.FOLLOWER_DIFFERS(f"the follower has found {status.differences} differences; {status.difference}")
    if status.obstacles:
        yield codes.FOLLOWER_UNFIT(f"{codes.FOLLOWER_UNFIT.summary}; {'; '.join(status.obstacles)}")
    if status.clock_difference_s:
        yield codes.SITE_CLOCKS_DIFFER(_clocks_text(status.clock_difference_s))


def _lag_conditions(status: SiteStatus, cause: str) -> Iterator[Condition]:
    extent = f"its copy is complete up to {iso_time(status.complete_ms)}"
    if not status.complete_ms:
        extent = "its first copy is not complete" if status.is_first_copy else "may lack any write"
    if status.is_refused:
        yield codes.FOLLOWER_STOPPED(f"the follower has stopped, and {extent}{cause}")
    elif status.is_first_copy and not status.is_silent:
        yield codes.FOLLOWER_FIRST_COPY()
    elif status.is_silent or not status.complete_ms or status.lag_s > LAG_SECONDS_MAX:
        cause = cause or (": it does not contact the primary" if status.is_silent else "")
        yield codes.FOLLOWER_LAGGING(f"the follower is behind, and {extent}{cause}")
