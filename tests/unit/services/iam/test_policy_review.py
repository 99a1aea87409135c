"""The condition for stored policies with keys that never have a value."""

from contextlib import closing

from app.core.model import Bucket
from app.core.s3.acl import POLICY_CONFIG
from app.services.iam.policy_review import PolicyReview
from tests.support.identity.identities import Identities, allow
from tests.support.in_process_server import InProcessServer


def test_policies_are_reported_until_their_provider_exists(tmp_path):
    identities, condition = Identities(), {"StringEquals": {"id.example.com:groups": "staff"}}
    identities.set_user("tom", inline={"own": allow(Condition=condition)})
    configs = {POLICY_CONFIG: allow(Principal="*", Condition=condition).encode()}
    with closing(InProcessServer(tmp_path)) as server:
        server.store.bucket_create(Bucket(b"p" * 16, "photos", "owner", 0, configs=configs))
        review = PolicyReview(server.store, identities.state, lambda: identities.now_ms)
        review.run()
        (found,) = review.conditions
        assert "user/tom" in found.message
        assert "bucket photos" in found.message
        identities.add_provider("id.example.com")
        review.run()
        assert review.conditions == []
