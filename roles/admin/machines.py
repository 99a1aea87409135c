"""Builds a manager's part of `zapfs node`: the machines' endpoints, their coordinator, and the route for joins."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from importlib.metadata import version
from time import monotonic
from typing import Final

from flask import Flask, Response, request

from app.adapters.cluster import joining
from app.adapters.cluster.client import RemoteCluster
from app.adapters.kms.local import Sealer
from app.api.admin.machines import join_token_endpoints, machine_endpoints, settings_endpoints
from app.core.cluster.joins import JoinRequest, TokenTerms
from app.core.cluster.machines import JoinToken
from app.core.errors import CommandRefused, Corrupt, Unavailable
from app.core.health.conditions import Condition
from app.core.limits import HEARTBEAT_SECONDS
from app.operations.clock import CLOCK_AND_IDS, now_ms
from app.operations.node import credentials
from app.operations.node.node_directory import NodeDirectory
from app.services.cluster.admin import ClusterStatus
from app.services.cluster.changes import ClusterChanges
from app.services.cluster.machines.admission import RENEWAL_ADVICE, Admission
from app.services.cluster.machines.coordinator import CoordinatorDeps, MachineCoordinator
from app.services.cluster.machines.status import MachineStatus
from app.services.cluster.machines.view import MachinesView
from app.services.cluster.rollout import Releases
from roles.admin.auditing import audit_log
from roles.admin.join_audit import JoinAudit, token_parameters
from roles.admin.machine_checks import probe_from
from roles.admin.shared_settings import SettingsDesk, rotation_conditions
from roles.control.observed_nodes import ObservedNodes
from roles.node.components import Component
from roles.node.process import WorkerProcess

_JOIN_BYTES_MAX: Final = 2 * joining.PROBE_BYTES

RecordJoin = Callable[[Mapping[str, str], CommandRefused | None], object]
"""Records a join or its refusal, with what is known of the token and the machine."""


class JoinDesk:
    """Opens tokens and join requests for the admission."""

    def __init__(self, admission: Admission, sealer: Sealer, record: RecordJoin) -> None:
        self._admission = admission
        self._sealer = sealer
        self._record = record

    def add_token(self, token_id: str, sealed: bytes) -> dict[str, str]:
        """Returns what the audit log records of it. Raises CommandRefused, Unavailable."""
        token = JoinToken(token_id, sealed, 0)
        terms = self._terms(token)
        self._admission.add_token(replace(token, expires_ms=terms.expires_ms), terms)
        return token_parameters(token_id, terms)

    def describe(self, token: JoinToken) -> dict[str, str]:
        """What the audit log records of a token; only the ID of one that cannot be used."""
        try:
            return token_parameters(token.token_id, self._terms(token) if token.sealed else None)
        except CommandRefused:
            return token_parameters(token.token_id)

    def respond(self, message: bytes) -> bytes:
        """The response to a request of `zapfs node join`. Raises CommandRefused, Unavailable."""
        parameters: dict[str, str] = {}
        try:
            token, terms, joiner = self._open(message, parameters)
            grant = self._admission.join(token, terms, joiner)
        except CommandRefused as refusal:
            if refusal.code == "ConcurrentModification":
                raise Unavailable(refusal.message) from refusal
            self._record(parameters, refusal)
            raise
        if not joiner.is_dry_run:
            self._record(parameters, None)
        return joining.encode_grant(terms.secret, joiner, grant, self._sealer.random)

    def _open(self, message: bytes, parameters: dict[str, str]) -> tuple[JoinToken, TokenTerms, JoinRequest]:
        """Authenticate a request. Each step adds to `parameters`, so that a refusal has all that is known."""
        try:
            token_id = joining.token_id_of(message)
            parameters.update(token_parameters(token_id))
            token = self._admission.find_token(token_id)
            terms = self._terms(token)
            parameters.update(token_parameters(token_id, terms))
            joiner = joining.decode_request(terms.secret, message)
        except Corrupt as error:
            raise CommandRefused("InvalidToken", str(error)) from error
        parameters.update(name=terms.replaces or joiner.name, address=joiner.address)
        return token, terms, joiner

    def _terms(self, token: JoinToken) -> TokenTerms:
        try:
            return joining.open_terms(self._sealer, token)
        except Corrupt as error:
            text = f"the token was not created with the managers' master key; {RENEWAL_ADVICE}"
            raise CommandRefused("InvalidToken", text) from error


class JoinRoute:
    """The route for joins. It needs no credentials, because the token authenticates both messages."""

    def __init__(self) -> None:
        self.desk: JoinDesk | None = None  # only under `zapfs node`

    def add_to(self, flask: Flask) -> None:
        if (desk := self.desk) is None:
            return

        @flask.post(joining.JOIN_PATH)
        def join() -> Response:
            message = b""
            while piece := request.stream.read(_JOIN_BYTES_MAX - len(message)):
                message += piece
            return Response(desk.respond(message), content_type="application/json")


class ManagedMachines:
    """In a cluster of separate roles, it has only its endpoints. `managers`: their releases, as of the last poll."""

    def __init__(
        self, running: WorkerProcess, cluster: RemoteCluster, nodes: ObservedNodes, managers: Callable[[], Releases]
    ) -> None:
        self._running = running
        self._cluster = cluster
        self._nodes = nodes
        self._managers = managers
        self._commands = credentials.command_submitter(cluster, CLOCK_AND_IDS)
        self._audit = JoinAudit(audit_log(running, cluster), running.log, lambda: cluster.state().roster, monotonic)

    def start(self, status: ClusterStatus, sealer: Sealer, leads: Callable[[], bool], joins: JoinRoute) -> Component:
        """Start the coordinator, and add the machines to the status."""
        changes = ClusterChanges(self._commands, self._nodes)
        coordinator = MachineCoordinator(
            CoordinatorDeps(
                self._commands,
                changes,
                self._observe,
                self._nodes.stop_check,
                self._cluster.remove_manager,
                self._cluster.add_manager,
                monotonic,
                lambda text: self._running.log.write("warning", "rolling restart stopped waiting", reason=text),
            )
        )
        machines = MachineStatus(lambda: replace(self._last_view(), probed=status.probed()), status, now_ms)
        status.machines = machines.summary
        is_node = self._running.config.settings.node_dir is not None
        release = version("zapfs") if is_node else ""
        probe = partial(probe_from, self._running.config.settings)
        admission = Admission(self._commands, self._observe_now, self._nodes.stop_check, release, probe)
        desk = JoinDesk(admission, sealer, self._record_join)
        if is_node:
            joins.desk = desk
            self._record_first_tokens(desk)
            self._running.run_every("machines", HEARTBEAT_SECONDS, lambda: self._coordinate(coordinator, leads))
        tokens = join_token_endpoints(desk.add_token, admission.revoke_token)
        settings = SettingsDesk(self._commands, self._observe_now, sealer, self._running.config.settings)
        endpoints = [*machine_endpoints(machines, coordinator), *tokens, *settings_endpoints(settings.publish)]
        return Component("machines", endpoints, conditions=partial(self._conditions, machines, sealer))

    def _conditions(self, machines: MachineStatus, sealer: Sealer) -> Iterator[Condition]:
        yield from machines.conditions()
        yield from rotation_conditions(sealer, self._cluster.state().roster.newest_settings)

    def _coordinate(self, coordinator: MachineCoordinator, leads: Callable[[], bool]) -> None:
        if self._nodes.is_current() and leads():
            try:
                coordinator.step()
            except CommandRefused as refusal:  # the next step reads the new roster
                if refusal.code != "ConcurrentModification":
                    raise

    def _record_join(self, parameters: Mapping[str, str], refusal: CommandRefused | None) -> None:
        self._audit.record(parameters, request.remote_addr or "", refusal)

    def _record_first_tokens(self, desk: JoinDesk) -> None:
        """Record the tokens of `zapfs node init`, which are in the first roster without any request."""
        settings = self._running.config.settings
        if settings.bootstrap and settings.node_dir:
            for token in NodeDirectory(settings.node_dir).read_roster().tokens:
                audit_log(self._running, self._cluster).record_token("AddJoinToken", desk.describe(token))

    def _last_view(self) -> MachinesView:
        health = self._nodes.health()
        return MachinesView(self._cluster.state(), health, self._managers())

    def _observe(self) -> MachinesView:
        if not self._nodes.is_current():
            raise Unavailable("no manager with a leader is reachable")
        return self._last_view()

    def _observe_now(self) -> MachinesView:
        self._cluster.read_barrier()
        return self._observe()
