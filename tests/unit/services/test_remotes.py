"""Remotes in the control state: added, changed, removed, resealed; their rates; what operators may say."""

import os
from dataclasses import replace

import pytest

from app.core.cluster import Resealed, apply
from app.core.cluster.commands import PutRemote, PutTier, RemoveRemote, RemoveTier, Reseal
from app.core.cluster.remotes import DAY_MINUTES, RateWindow, Remote, Tier, rate_at
from app.core.cluster.state import ClusterState
from app.core.errors import CommandRefused, Unavailable
from app.ports.remotes import RemoteRefusal
from app.services.context import ClockAndIds, CommandSubmitter, CredentialGenerator
from app.services.iam.iam import DryRunCluster
from app.services.remotes import RemoteOptions, RemoteSettings, window_of, window_text
from app.services.tiering.admin import try_changed_remote
from tests.support.remotes.memory_remote import MemoryRemote

SITE = Remote("site-b", "http://10.0.0.1:9000", "us-east-1", "AK", b"sealed", 5)
COLD = Tier("GLACIER", "site-b", "cold", "", archive=True, created_ms=6)


def applied(*commands) -> tuple[ClusterState, str]:
    state, error = ClusterState(), ""
    for number, command in enumerate(commands):
        state, outcome = apply(state, replace(command, command_id=str(number)))
        error = outcome.error
    return state, error


def test_remote_used_by_storage_class_cannot_be_deleted() -> None:
    adding, tier = PutRemote("", SITE, new=True), PutTier("", COLD)
    assert applied(adding)[0].remotes == {"site-b": SITE}
    assert applied(adding, adding)[1] == "EntityAlreadyExists"
    assert applied(PutRemote("", SITE, new=False))[1] == "NoSuchEntity"
    assert applied(tier)[1] == "NoSuchEntity"
    assert applied(adding, tier, tier)[1] == "EntityAlreadyExists"
    state, error = applied(adding, tier, RemoveRemote("", "site-b"))
    assert (error, [*state.remotes], state.tiers) == ("DeleteConflict", ["site-b"], {"GLACIER": COLD})
    state, error = applied(adding, tier, RemoveTier("", "GLACIER"), RemoveRemote("", "site-b"))
    assert (error, state.remotes, state.tiers) == ("", {}, {})


def test_a_secret_is_resealed_unless_it_was_replaced() -> None:
    def resealed(old: bytes) -> bytes:
        secret = Resealed("remote/site-b", old, b"anew")
        return applied(PutRemote("", SITE, new=True), Reseal("", (secret,)))[0].remotes["site-b"].sealed_secret

    assert (resealed(b"sealed"), resealed(b"another")) == (b"anew", b"sealed")


@pytest.mark.parametrize(
    ("text", "minute", "rate"),
    [
        ("", 0, 7),
        ("08:00-18:00", 479, 0),
        ("08:00-18:00", 480, 7),
        ("8:00 - 18:00", 1079, 7),
        ("08:00-18:00", 1080, 0),
        ("22:00-06:00", 1320, 7),
        ("22:00-06:00", 0, 7),
        ("22:00-06:00", 360, 0),
        ("18:00-00:00", 1439, 7),
    ],
)
def test_a_rate_is_for_a_part_of_the_day(text: str, minute: int, rate: int) -> None:
    window = window_of(text, 7)
    assert rate_at((window,), minute) == rate
    assert window_of(window_text(window), 7) == window


def test_the_first_rate_for_the_time_counts() -> None:
    rates = window_of("08:00-18:00", 0), RateWindow(0, DAY_MINUTES, 9)
    assert (rate_at(rates, 600), rate_at(rates, 5)) == (0, 9)
    for wrong in ("8-18", "24:00-25:00", "08:00", "morning"):
        with pytest.raises(ValueError, match="not a time range"):
            window_of(wrong, 1)


class Answers:
    """A remote that responds, refuses or is silent."""

    def __init__(self, answer) -> None:
        self.answer = answer

    def of(self, remote: Remote) -> "Answers":
        return self

    def call(self, operation: str, **_) -> dict:
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer


def settings(answer=None, state: ClusterState | None = None) -> tuple[RemoteSettings, DryRunCluster]:
    cluster = DryRunCluster(state or ClusterState())
    sources = ClockAndIds(lambda: 1_800_000_000_000, lambda: os.urandom(16))
    submitter = CommandSubmitter(cluster, sources, CredentialGenerator(str, str, os.urandom))
    date = {"HTTPHeaders": {"date": "Fri, 15 Jan 2027 08:01:00 GMT"}}
    answered = {"Buckets": [{}, {}], "ResponseMetadata": date} if answer is None else answer
    return RemoteSettings(
        submitter, lambda name, secret: f"{name}:{secret}".encode(), Answers(answered), try_changed_remote
    ), cluster


GOOD = RemoteOptions("https://s3.example.com", "AK", "secret")


def test_a_remote_is_tried_before_it_is_added() -> None:
    remotes, cluster = settings()
    added = remotes.add("site-b", GOOD)
    assert added.sealed_secret == b"remote/site-b:secret"
    assert cluster.state().remotes == {"site-b": added}
    assert remotes.check(added) == (2, 60)
    assert remotes.change("site-b", replace(GOOD, secret_key="", requests=3)).sealed_secret == added.sealed_secret
    assert "secret" not in repr(GOOD)
    for response, code in (
        (RemoteRefusal("InvalidAccessKeyId", 403, ""), "RemoteRefused"),
        (Unavailable("x"), "RemoteUnavailable"),
    ):
        refusing, kept = settings(response)
        with pytest.raises(CommandRefused) as refused:
            refusing.add("site-c", GOOD)
        assert (refused.value.code, kept.state().remotes) == (code, {})
        refusing.add("site-c", GOOD, untried=True)
    assert settings(RemoteRefusal("AccessDenied", 403, ""))[0].check(SITE).buckets is None


@pytest.mark.parametrize(
    "wrong",
    [
        {"url": "s3.example.com"},
        {"url": "https://user:word@example.com"},
        {"url": "https://example.com/path"},
        {"region": "US East"},
        {"access_key": ""},
        {"secret_key": ""},
        {"secret_key": "two words"},
        {"requests": 0},
        {"authorities": "no certificate"},
    ],
)
def test_invalid_remote_is_rejected(wrong: dict) -> None:
    with pytest.raises(CommandRefused) as refused:
        settings()[0].add("site-b", replace(GOOD, **wrong))
    assert refused.value.code == "InvalidInput"


def test_nodes_of_an_older_release_come_first() -> None:
    with pytest.raises(CommandRefused, match="Upgrade all nodes first"):
        settings(state=ClusterState(cluster_id="c" * 32))[0].add("site-b", GOOD)


def test_a_remote_keeps_its_address_if_its_tier_does_not_work_at_the_new_one() -> None:
    remotes, cluster = settings(state=ClusterState(remotes={"site-b": SITE}, tiers={"GLACIER": COLD}))
    remotes._remotes = there = MemoryRemote()
    there.errors["list_buckets"] = lambda: RemoteRefusal("AccessDenied", 403, "")
    with pytest.raises(CommandRefused, match="the tier GLACIER would fail"):
        remotes.change("site-b", GOOD)
    assert cluster.state().remotes["site-b"] == SITE
    there.buckets["cold"] = []
    assert remotes.change("site-b", GOOD).url == GOOD.url
