"""Only operators learn from an error which database or shard is down."""

from hashlib import sha256
from types import SimpleNamespace

import pytest

from app.api.admin.app import AdminApi, AdminAuthenticator, admin_application
from app.api.admin.endpoints import Endpoint
from app.api.admin.probes import Probes
from app.core.cluster.state import AccessKey, Account, build_state
from app.core.errors import Unavailable
from app.operations.clock import CLOCK_AND_IDS
from app.services.auth.authentication import CredentialStore
from tests.support.wire.signer import Credentials, Signer

SECRET = "a-secret-of-both-accounts"
CAUSE = "shard 80-: db.internal:15306/zapfs:80-: no healthy tablet"


def fail(_request: object) -> None:
    raise Unavailable(CAUSE)


@pytest.mark.parametrize(("access_key", "has_cause"), [("AKOPERATOROPERATOR", True), ("AKTENANTTENANTTENA", False)])
def test_the_cause_of_an_outage_is_shown_only_to_the_operator(access_key: str, has_cause: bool) -> None:
    accounts = [
        Account("000000000001", "a" * 64, "root", "", 1, (AccessKey("AKOPERATOROPERATOR", b""),), root=True),
        Account("000000000002", "b" * 64, "tenant", "", 1, (AccessKey("AKTENANTTENANTTENA", b""),)),
    ]
    state = build_state(1, accounts, (), {})
    cluster = SimpleNamespace(state=lambda: state)
    gate = AdminAuthenticator(cluster, CredentialStore(cluster, lambda *_: SECRET), CLOCK_AND_IDS)
    api = AdminApi(Probes(str, lambda: (b"", "text/plain")), [Endpoint("GET", "/usage", "GetUsage", "Usage.", fail)])
    signer = Signer(Credentials(access_key, SECRET), service="zapfs")
    headers = signer.sign("GET", "/v1/usage", {"Host": "localhost"}, sha256(b"").hexdigest())
    response = admin_application(gate, api, print).test_client().get("/v1/usage", headers=headers)
    assert (response.status_code, "Unavailable" in response.text, CAUSE in response.text) == (503, True, has_cause)
