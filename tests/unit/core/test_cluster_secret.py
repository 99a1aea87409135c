"""Keys of a cluster and the proof a request bears."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from app.core.blob_protocol import PeerRefused, check_protocol, derive_cluster_key, sign_request, verify_request
from app.core.limits import INTERNAL_SKEW_MS

SECRET = bytes(range(32))
KEY = derive_cluster_key(SECRET, "internal http")
SAID = ("PUT", "/blob/v1/d/f?chunk=1", "ab" * 16)
NOW = 1_700_000_000_000


def test_a_purpose_has_its_own_key_for_good() -> None:
    assert derive_cluster_key(SECRET, "internal http") == KEY
    assert len({KEY, derive_cluster_key(SECRET, "raft"), derive_cluster_key(bytes(32), "internal http"), SECRET}) == 4
    assert KEY.hex() == "f5c3a0240afe8df273714d1b5b0093081ad1876d92a10bd8c5b2fcaed4194dd8"


def test_cluster_member_is_authenticated() -> None:
    assert verify_request(KEY, sign_request(KEY, "n-1.a", NOW, SAID), NOW, SAID) == "n-1.a"


@pytest.mark.parametrize("off_ms", [INTERNAL_SKEW_MS, -INTERNAL_SKEW_MS])
def test_clocks_may_differ_a_little(off_ms: int) -> None:
    assert verify_request(KEY, sign_request(KEY, "n1", NOW + off_ms, SAID), NOW, SAID) == "n1"


@pytest.mark.parametrize("off_ms", [INTERNAL_SKEW_MS + 1, -INTERNAL_SKEW_MS - 1])
def test_clocks_too_far_apart_are_named(off_ms: int) -> None:
    with pytest.raises(PeerRefused, match="the clocks of n1 and this node differ by 300 s"):
        verify_request(KEY, sign_request(KEY, "n1", NOW + off_ms, SAID), NOW, SAID)


@pytest.mark.parametrize("at", range(3))
def test_nothing_of_a_request_can_be_exchanged(at: int) -> None:
    changed = tuple(text + "x" if place == at else text for place, text in enumerate(SAID))
    with pytest.raises(PeerRefused, match="is invalid"):
        verify_request(KEY, sign_request(KEY, "n1", NOW, SAID), NOW, changed)  # type: ignore[arg-type]


def test_neither_node_nor_time_can_be_exchanged() -> None:
    node, time, mac = sign_request(KEY, "n1", NOW, SAID).split(" ")
    for proof in (f"n2 {time} {mac}", f"{node} {NOW + 1} {mac}"):
        with pytest.raises(PeerRefused, match="is invalid"):
            verify_request(KEY, proof, NOW, SAID)


@given(st.text(max_size=120))
def test_anything_else_is_no_proof(proof: str) -> None:
    with pytest.raises(PeerRefused):
        verify_request(KEY, proof, NOW, SAID)


@pytest.mark.parametrize("spoken", ["", "0", "2", "1.0", "one", "1" * 50])
def test_another_protocol_is_refused_in_one_line(spoken: str) -> None:
    with pytest.raises(PeerRefused, match="this node uses 1"):
        check_protocol(spoken)
