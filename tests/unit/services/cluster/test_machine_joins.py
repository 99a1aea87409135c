"""Join tokens, and which machines they admit."""

import os
from dataclasses import replace

import pytest

from app.adapters.cluster import joining
from app.adapters.cluster.joining import TokenText
from app.adapters.cluster.state_file import StateCodec
from app.cli.node import enrolment
from app.cli.node.join_client import JoinClient
from app.core.cluster.commands import PutRoster
from app.core.cluster.joins import JoinRequest, JoinSecrets
from app.core.errors import CommandRefused, Corrupt
from app.operations.node.data_dir import CannotStart
from tests.support.cluster.simulated_machines import RELEASE, SECRETS, SimulatedCluster

STORAGE = JoinSecrets("cluster")


@pytest.fixture
def cluster():
    return SimulatedCluster()


def test_full_machine_receives_all_secrets_and_none_is_readable_on_the_network(cluster):
    token = cluster.token()
    assert cluster.join("b", TokenText.decode(token.encode())).secrets == SECRETS
    visible = b"".join(cluster.messages) + StateCodec().encode(cluster.state())
    for secret in (SECRETS.master_keys[0], enrolment.encode_key(token.secret), SECRETS.database_password):
        assert secret.encode() not in visible


def test_storage_only_machine_receives_only_the_cluster_secret_and_never_votes(cluster):
    for name in "bc":
        assert cluster.join(name, cluster.token(secrets=STORAGE)).secrets == STORAGE
    cluster.run()
    assert [machine.name for machine in cluster.roster.voters] == ["a"]
    assert {device.state for device in cluster.placement.devices.values()} == {"in"}


def test_changed_roster_does_not_make_a_storage_token_grant_the_master_key(cluster):
    key, token = os.urandom(32), cluster.token(secrets=STORAGE)
    cluster.join("b", token, key)
    cluster.token()
    own, full = cluster.roster.tokens

    def put(roster):
        cluster.apply(PutRoster, replace(roster, revision=cluster.roster.revision + 1))

    put(cluster.roster.with_machines(replace(cluster.roster.named("b"), is_full=True)))
    with pytest.raises(CannotStart, match="not storage-only"):
        cluster.join("b", token, key)
    put(replace(cluster.roster, tokens=(replace(own, sealed=full.sealed), full)))
    with pytest.raises(CannotStart, match="not created with the managers' master key"):
        cluster.join("b", token, key)
    with pytest.raises(CannotStart, match="not made with this token"):
        cluster.join("b", replace(token, token_id=full.token_id), key)


def test_token_that_was_not_sealed_under_the_master_key_is_not_recorded(cluster):
    token = enrolment.create_token(SECRETS, [os.urandom(32)], [], 60)
    with pytest.raises(CommandRefused, match="master key"):
        cluster.desk.add_token(token.stored.token_id, token.stored.sealed)


def test_response_is_readable_only_with_the_key_of_the_machine(cluster):
    token = cluster.token()
    cluster.join("b", token)
    with pytest.raises(Corrupt):
        joining.decode_grant(token.secret, os.urandom(32), cluster.messages[-1])


def test_used_token_works_again_only_for_the_same_machine(cluster):
    key, token = os.urandom(32), cluster.token()
    first = cluster.join("b", token, key)
    with pytest.raises(CannotStart, match=r"already used by b at 10\.0\.0\.2; run `zapfs node token`"):
        cluster.join("c", token)
    cluster.clock_ms = 2 * 3_600_000
    assert cluster.join("b", token, key) == first


def test_join_is_finished_by_repeating_it_after_the_leader_crashed(cluster):
    key, token = os.urandom(32), cluster.token()
    cluster.commands_left = 1
    with pytest.raises(CannotStart, match="repeat the command with the same token"):
        cluster.join("b", token, key)
    assert cluster.join("b", token, key).secrets == SECRETS
    assert [machine.name for machine in cluster.roster.machines] == ["a", "b"]


def test_expired_revoked_and_foreign_tokens_are_refused_with_their_cause(cluster):
    expired, revoked = cluster.token(seconds=1), cluster.token()
    cluster.admission.revoke_token(revoked.token_id)
    cluster.clock_ms = 2_000
    for token, cause in ((expired, "expired at 20"), (revoked, "revoked"), (SimulatedCluster().token(), "not know")):
        with pytest.raises(CannotStart, match=cause):
            cluster.join("b", token)
    assert cluster.status.listing()["tokens"] == []


def test_every_mistyped_or_shortened_token_is_rejected_or_means_the_same(cluster):
    token = cluster.token()
    text = token.encode()
    assert TokenText.decode(f" {text[:50]}\n{text[50:]}\n") == token
    for place in range(len(text)):
        for wrong in (text[:place], text[:place] + "Ä" + text[place + 1 :], text[:place] + "x" + text[place + 1 :]):
            try:
                decoded, message = TokenText.decode(wrong), ""
            except ValueError as error:
                decoded, message = token, str(error)
                assert "mistyped or incomplete" in message or "not a join token" in message
            assert decoded == token


@pytest.mark.parametrize(
    ("fields", "clock_ms", "cause"),
    [
        ({"name": "a"}, 0, "already named a. Choose another name"),
        ({"name": "B_"}, 0, "lower-case"),
        ({"address": "10.0.0.1"}, 0, "is the address of a"),
        ({"release": "0.6.0"}, 0, "release 0.6.0, but the cluster runs"),
        ({}, 120_000, r"clock of this machine is 1\d\d s behind .* `timedatectl set-ntp true`"),
    ],
)
def test_refused_machine_leaves_the_token_unused(cluster, fields, clock_ms, cause):
    token = cluster.token()
    cluster.clock_ms = clock_ms
    with pytest.raises(CannotStart, match=cause):
        cluster.join(**{"name": "b", "token": token, **fields})
    cluster.clock_ms = 0
    cluster.join("b", token)


def test_lost_large_packets_are_reported_as_an_mtu_mismatch(cluster):
    def post(url, message):
        if len(message) > 1_400:
            raise TimeoutError
        return cluster.post(url, message)

    key = os.urandom(32)
    request = JoinRequest(joining.public_key_of(key), "b", "10.0.0.2", "", 1, RELEASE, 0)
    with pytest.raises(CannotStart, match=r"MTU mismatch.*ping -M do"):
        JoinClient(cluster.token(), key, 0, post).check(request)
    assert len(cluster.roster.machines) == 1


@pytest.mark.parametrize("message", [b"", b"[]", b'{"token_id": 1}', b"[" * 60_000])
def test_malformed_request_is_refused(cluster, message):
    assert cluster.post("", message)[0] == 409
