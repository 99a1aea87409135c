"""Join tokens, and the admission of new and replacement machines."""

import ipaddress
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from app.core.cluster.joins import JoinGrant, JoinRequest, TokenTerms
from app.core.cluster.machines import ANNOUNCED, BLOB_PORT, NAME_PATTERN, VOTING_NODES, JoinToken, Machine, Roster
from app.core.errors import CommandRefused, Unavailable
from app.core.model import iso_time
from app.core.placement.cluster_map import IN, Node
from app.services.cluster.machines.connections import ProbeFrom, check_joiner, why_unable_to_copy
from app.services.cluster.machines.view import MachinesView, put_roster
from app.services.cluster.space_warnings import warning_for_disks
from app.services.cluster.stop_check import StopCheck
from app.services.context import CommandSubmitter

CLOCK_DIFFERENCE_MS_MAX: Final = 60_000  # well within the five minutes that requests between nodes tolerate
_KEPT_MS: Final = 86_400_000  # after a token expires, so that an interrupted join can be repeated
RENEWAL_ADVICE: Final = "run `zapfs node token` on a machine of the cluster for a new one"


class Admission:
    """Methods raise CommandRefused and Unavailable. `observe` returns a view that has every acknowledged change."""

    def __init__(
        self,
        commands: CommandSubmitter,
        observe: Callable[[], MachinesView],
        stop_check: Callable[[], StopCheck],
        release: str,
        probe_from: ProbeFrom,
    ) -> None:
        self._probe_from = probe_from
        self._stop_check = stop_check
        self._commands = commands
        self._observe = observe
        self._release = release

    def add_token(self, token: JoinToken, terms: TokenTerms) -> None:
        """Record a token, and forget those that expired long ago."""
        roster = require_roster(self._observe())
        if terms.replaces:
            _check_kind(require_machine(roster, terms.replaces), terms)
        if any(other.token_id == token.token_id for other in roster.tokens):
            raise CommandRefused("EntityAlreadyExists", f"the token {token.token_id} exists already")
        kept = (other for other in roster.tokens if other.expires_ms + _KEPT_MS > self._commands.now_ms())
        put_roster(self._commands, replace(roster, tokens=(*kept, token)))

    def revoke_token(self, token_id: str) -> None:
        """A machine that has joined with it is not affected."""
        roster = require_roster(self._observe())
        if all(token.token_id != token_id for token in roster.tokens):
            raise CommandRefused("NoSuchEntity", f"there is no token {token_id}; `zapfs admin node list` shows them")
        tokens = (replace(token, sealed=b"") if token.token_id == token_id else token for token in roster.tokens)
        put_roster(self._commands, replace(roster, tokens=tuple(tokens)))

    def find_token(self, token_id: str) -> JoinToken:
        """A token that has not been revoked."""
        roster = self._observe().roster
        if not roster.revision:
            raise Unavailable("this manager has no machines yet")
        token = next((token for token in roster.tokens if token.token_id == token_id), None)
        if token is None:
            raise CommandRefused("InvalidToken", f"this cluster does not know the token; {RENEWAL_ADVICE}")
        if not token.sealed:
            raise CommandRefused("InvalidToken", f"the token was revoked; {RENEWAL_ADVICE}")
        return token

    def join(self, token: JoinToken, terms: TokenTerms, request: JoinRequest) -> JoinGrant:
        """Admit the sender of an authentic request. The token is bound to its key before it receives any secret."""
        view = MachinesView.of(self._stop_check()) if terms.replaces else self._observe()
        roster = view.roster
        if token not in roster.tokens:
            raise Unavailable("the token has just changed")
        known = roster.with_key(request.public_key)
        self._check_token(token, terms, request, roster)
        if known is None:
            self._check_machine(request)
            roster = _with_replacement(view, terms, request) if terms.replaces else _with_new(roster, terms, request)
        else:
            _check_kind(known, terms)
        if request.is_dry_run:
            return self._check_connections(view, roster, request) if request.is_listening else JoinGrant()
        if not token.used_by:
            used = replace(token, used_by=request.public_key)
            tokens = tuple(used if other == token else other for other in roster.tokens)
            roster = put_roster(self._commands, replace(roster, tokens=tokens))
        return JoinGrant(terms.secrets, replace(roster, tokens=()))

    def _check_connections(self, view: MachinesView, roster: Roster, request: JoinRequest) -> JoinGrant:
        """Compare the versions and the usable space, and probe the ports. `roster`: as it would be after the join."""
        joiner = roster.with_key(request.public_key)
        assert joiner is not None
        if reason := why_unable_to_copy(view, request.mariadb, joiner.name):
            raise _invalid(reason)
        peers = tuple(check_joiner(view, joiner, request.s3_port, self._probe_from))
        return JoinGrant(peers=peers, warnings=_space_warnings(view, roster, joiner, request.device_bytes))

    def _check_token(self, token: JoinToken, terms: TokenTerms, request: JoinRequest, roster: Roster) -> None:
        user = roster.with_key(token.used_by)
        if token.used_by and (user is None or token.used_by != request.public_key):
            by = f"by {user.name} at {user.address}" if user else "by a machine that has left the cluster"
            raise CommandRefused("InvalidToken", f"the token was already used {by}; {RENEWAL_ADVICE}")
        if self._commands.now_ms() >= terms.expires_ms + (_KEPT_MS if token.used_by else 0):
            raise CommandRefused("InvalidToken", f"the token expired at {iso_time(terms.expires_ms)}; {RENEWAL_ADVICE}")

    def _check_machine(self, request: JoinRequest) -> None:
        difference_ms = request.now_ms - self._commands.now_ms()
        if abs(difference_ms) > CLOCK_DIFFERENCE_MS_MAX:
            raise _invalid(
                f"the clock of this machine is {abs(difference_ms) // 1000} s "
                f"{'ahead of' if difference_ms > 0 else 'behind'} the cluster's. Run `timedatectl set-ntp true` on "
                "all machines"
            )
        if request.release != self._release:
            raise _invalid(
                f"this machine has release {request.release}, but the cluster runs {self._release}. Install that one"
            )
        try:
            ipaddress.ip_address(request.address)
        except ValueError:
            raise _invalid("the machine's address must be an IP address") from None


def require_roster(view: MachinesView) -> Roster:
    """Raises CommandRefused in a cluster of separate roles."""
    if not view.roster.revision:
        raise _invalid("this cluster was not created by `zapfs node init`; use `zapfs admin cluster` to manage it")
    return view.roster


def require_machine(roster: Roster, name: str) -> Machine:
    """Raises CommandRefused."""
    machine = roster.named(name)
    if machine is None:
        names = ", ".join(other.name for other in roster.machines)
        raise CommandRefused("NoSuchEntity", f"there is no machine {name}; the machines are: {names}")
    return machine


def _space_warnings(view: MachinesView, roster: Roster, joiner: Machine, sizes: Sequence[int]) -> tuple[str, ...]:
    """The first three machines add redundancy, so they are not expected to add space."""
    storing = sum(bool(machine.devices) for machine in roster.machines)
    if not sizes or storing < VOTING_NODES:
        return ()
    node = Node(joiner.file_host, joiner.at(BLOB_PORT), joiner.zone, 0)
    former = [device.number for device in view.devices_of(joiner)]
    warning = warning_for_disks(replace(view.state, roster=roster), view.health, node, sizes, former)
    return (warning.text,) if warning.is_reduction or (warning.text and roster.is_spread) else ()


def _with_new(roster: Roster, terms: TokenTerms, request: JoinRequest) -> Roster:
    if not NAME_PATTERN.fullmatch(request.name):
        raise _invalid("the machine's name must be 1 to 40 lower-case letters, digits or inner hyphens")
    if other := roster.named(request.name):
        raise _invalid(
            f"the machine at {other.address} is already named {other.name}. Choose another name with --name. To "
            f"replace that machine, join with a token from `zapfs node token --replace {other.name}`"
        )
    if not (terms.is_full or request.devices):
        raise _invalid("a storage-only machine needs --devices")
    _check_address(roster, request)
    machine = Machine(
        request.name,
        request.address,
        request.zone or "default",
        request.public_key,
        roster.revision + 1,
        terms.is_full,
        request.devices,
        f"file-{request.name}",
    )
    return roster.with_machines(machine)


def _with_replacement(view: MachinesView, terms: TokenTerms, request: JoinRequest) -> Roster:
    """The new file host has the old one's name, so the guards of `replace_devices` decide about its devices."""
    old = view.roster.named(terms.replaces)
    if old is None:
        raise _invalid(f"the token replaces {terms.replaces}, which has since been removed; {RENEWAL_ADVICE}")
    _check_kind(old, terms)
    if view.is_up(old):
        raise _invalid(f"{old.name} is still running at {old.address}. Stop it, wait 20 seconds, and try again")
    if old.vote and not view.has_majority_without(old):
        raise _invalid(
            f"{old.name} cannot be replaced while the other voting nodes have no majority of managers and synced "
            "database members. `zapfs admin node list` shows their state"
        )
    in_service = sum(device.state == IN for device in view.devices_of(old))
    if request.devices < in_service:
        raise _invalid(
            f"{old.name} has {in_service} devices in service, so its replacement needs at least as many. To use "
            "fewer, first give some up with `zapfs admin cluster remove-devices`"
        )
    roster = view.roster.without(old)
    _check_address(roster, request)
    machine = replace(
        old,
        address=request.address,
        zone=request.zone or old.zone,
        public_key=request.public_key,
        number=roster.revision + 1,
        devices=request.devices,
        vote=ANNOUNCED if old.vote else "",
        is_new=old.is_new or not view.devices_of(old),
        is_leaving=False,
        former_devices=tuple(device.number for device in view.devices_of(old)),
    )
    return roster.with_machines(machine)


def _check_address(roster: Roster, request: JoinRequest) -> None:
    for other in roster.machines:
        if ipaddress.ip_address(request.address).is_loopback and not ipaddress.ip_address(other.address).is_loopback:
            raise _invalid(f"the other machines cannot reach {request.address}. Specify another with --address")
        if other.address == request.address:
            raise _invalid(
                f"{request.address} is the address of {other.name}. Specify another with --address. To replace that "
                f"machine, join with a token from `zapfs node token --replace {other.name}`"
            )


def _check_kind(machine: Machine, terms: TokenTerms) -> None:
    if machine.is_full != terms.is_full:
        kind, option = ("not storage-only", "without") if machine.is_full else ("storage-only", "with")
        raise _invalid(f"{machine.name} is {kind}; create its token {option} --storage-only")


def _invalid(text: str) -> CommandRefused:
    return CommandRefused("InvalidInput", text)
