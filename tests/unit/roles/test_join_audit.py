"""The audit log follows each join token."""

import json
from dataclasses import replace
from unittest.mock import Mock

import pytest

from app.api.admin.endpoints import AdminRequest
from app.api.admin.machines import join_token_endpoints
from app.cli.node import enrolment
from app.config.settings import Settings
from app.core.cluster.joins import JoinSecrets
from app.core.errors import CommandRefused
from app.core.model import iso_time
from app.operations.node.data_dir import CannotStart, DataDir
from app.services.context import RequestTrace
from roles.admin.auditing import AuditLog
from roles.admin.join_audit import JoinAudit
from roles.admin.machines import JoinDesk
from tests.support.cluster.simulated_machines import MASTER_KEY, SECRETS, SimulatedCluster

CALLER = "192.0.2.7"


class Audited(SimulatedCluster):
    """With a real audit log."""

    def __init__(self, settings: Settings) -> None:
        super().__init__()
        self.now_s = 0.0
        self.file = settings.audit_file or DataDir(settings.data_dir).changes
        self.running = Mock(config=Mock(settings=settings, role="manager"))
        self.running.offload.call = lambda function, *arguments: function(*arguments)
        audit = JoinAudit(AuditLog(self.running, self), self.running.log, lambda: self.roster, lambda: self.now_s)
        self.desk = JoinDesk(
            self.admission, self.sealer, lambda parameters, refusal: audit.record(parameters, CALLER, refusal)
        )

    def records(self) -> list[dict]:
        """Closes the log."""
        for call in reversed(self.running.at_end.call_args_list):
            call.args[0]()
        return [json.loads(line) for line in self.file.read_text().splitlines()]

    def refuse(self, token) -> None:
        with pytest.raises(CannotStart):
            self.join("b", token)


@pytest.fixture
def cluster(tmp_path):
    return Audited(Settings(data_dir=tmp_path, audit_file=tmp_path / "audit"))


def call(endpoint, **body) -> dict:
    """Returns the parameters for the audit log."""
    trace = RequestTrace()
    try:
        endpoint.handler(AdminRequest(Mock(stages=trace), "", {}, {}, Mock(**body)))
    except CommandRefused:
        return {"refused": True, **trace.parameters}
    return trace.parameters


@pytest.mark.parametrize(
    ("secrets", "replaces", "terms"),
    [(SECRETS, "a", {"kind": "full", "replaced": "a"}), (JoinSecrets("cluster"), "", {"kind": "storage-only"})],
)
def test_creation_and_revocation_are_recorded_with_the_id(secrets, replaces, terms):
    cluster = SimulatedCluster()
    add, revoke = join_token_endpoints(cluster.desk.add_token, cluster.admission.revoke_token)
    token = enrolment.create_token(secrets, [MASTER_KEY], [], 60, replaces).stored
    expected = {"id": token.token_id, "expiration": iso_time(token.expires_ms), **terms}
    assert cluster.desk.describe(token) == expected
    assert call(add, token_id=token.token_id, sealed=token.sealed.hex()) == expected
    assert call(add, token_id=token.token_id, sealed="00") == {"id": token.token_id, "refused": True}
    assert call(revoke, token_id=token.token_id) == {"id": token.token_id}


def test_join_is_recorded_once_with_the_terms_of_its_token(cluster):
    token = cluster.token()
    cluster.join("b", token, address="10.0.0.2")
    (record,) = cluster.records()
    terms = {"id": token.token_id, "kind": "full", "expiration": iso_time(token.expires_ms)}
    assert record["parameters"] == {**terms, "name": "b", "address": "10.0.0.2"}
    assert (record["action"], record["status"], record["remote"]) == ("admin:JoinMachine", 200, CALLER)


def test_every_refusal_is_recorded_with_the_id_the_caller_and_the_reason(cluster):
    revoked, guessed, expired = cluster.token(), cluster.token(), cluster.token(seconds=-1)
    cluster.admission.revoke_token(revoked.token_id)
    attempts = {
        "was revoked": revoked,
        "not made with this token": replace(guessed, secret=b"x" * 32),
        "expired": expired,
        "does not know": replace(guessed, token_id="0123abcd"),
    }
    for token in attempts.values():
        cluster.refuse(token)
    lines = cluster.running.log.write.call_args_list
    for (reason, token), record, line in zip(attempts.items(), cluster.records(), lines, strict=True):
        assert (record["parameters"]["id"], record["remote"], record["status"]) == (token.token_id, CALLER, 409)
        assert reason in record["reason"]
        assert token.token_id in line.kwargs["reason"]


def test_text_in_place_of_an_id_is_not_recorded(cluster):
    token = cluster.token()
    cluster.refuse(replace(token, token_id=token.encode()))
    assert cluster.post("", b"{")[0] == 409
    records = cluster.records()
    assert len(records) == 2
    assert token.encode() not in f"{records}{cluster.running.log.write.call_args_list}"


def test_unknown_ids_are_limited_and_counted_and_hide_no_known_one(cluster):
    token = cluster.token()
    cluster.admission.revoke_token(token.token_id)
    unknown = replace(token, token_id="0123abcd")
    for _ in range(15):
        cluster.refuse(unknown)
        cluster.refuse(token)
    cluster.now_s += 60
    cluster.refuse(unknown)
    recorded = [record["parameters"] for record in cluster.records()]
    assert (recorded.count({"id": token.token_id}), recorded.count({"id": "0123abcd"})) == (15, 10)
    assert recorded[-1] == {"id": "0123abcd", "omitted": 5}
    assert cluster.running.log.write.call_count == len(recorded)


def test_history_of_changes_keeps_a_bounded_number_of_refusals_of_known_tokens(tmp_path):
    cluster = Audited(Settings(data_dir=tmp_path))
    token = cluster.token()
    cluster.admission.revoke_token(token.token_id)
    for _ in range(15):
        cluster.refuse(replace(token, token_id="0123abcd"))
        cluster.refuse(token)
    assert [record["parameters"] for record in cluster.records()] == [{"id": token.token_id}] * 10
