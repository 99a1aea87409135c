"""The admin API applies the checks of the equivalent S3 and IAM requests, and shows no secrets."""

from unittest.mock import Mock

import pytest

from app.api.admin.buckets import preview_endpoints
from app.core.model import Bucket
from app.core.s3.event_targets import without_secrets
from app.services.auth.authentication import AccountDirectory
from app.services.auth.authorization import AuthorizationRequest, Authorizer, evaluate
from app.services.background.lifecycle_preview import LifecycleEffect, LifecyclePreview
from tests.support.identity.identities import Identities, allow, text


@pytest.mark.parametrize("verb", ["Create", "Update", "Delete", "Tag"])
def test_iam_denial_of_oidc_providers_covers_the_admin_api(verb):
    env, denial = Identities(), text({"Effect": "Deny", "Action": "iam:*OpenIDConnectProvider*", "Resource": "*"})
    env.set_user("mia", inline={"all": allow(), "denial": denial})
    assert not evaluate(env.call("AKIAMIA"), AuthorizationRequest(f"admin:{verb}OidcProvider", "*")).allowed
    assert evaluate(env.call("AKIAMIA"), AuthorizationRequest(f"admin:{verb}User", "*")).allowed


def test_lifecycle_preview_names_only_keys_that_the_caller_may_list():
    env, overview, lifecycle = Identities(), Mock(), Mock()
    env.set_user("tom", inline={"own": allow("s3:ListBucket", Condition={"StringLike": {"s3:prefix": "own/*"}})})
    call = env.call("AKIATOM")
    overview.bucket.return_value.bucket = Bucket(b"b" * 16, "bucket", call.caller.canonical_id, 0)
    effect = LifecycleEffect("rule", "expire", "", 2, 2, ["other/a", "own/a"])
    lifecycle.preview.return_value = LifecyclePreview([effect], 2, True)
    endpoint, _ = preview_endpoints(overview, lifecycle, Mock(), Authorizer(Mock(), AccountDirectory(env)))
    shown = endpoint.handler(Mock(call=call, path_parameters={"bucket": "bucket"}))
    assert shown.effects[0].examples == ["own/a"]


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("https://ann:secret@hook.test/in?token=secret&secret /file", "https://*@hook.test/in?token=*&* /file"),
        ("https://hook.test/in",) * 2,
        ("redis://broker.test?list=events",) * 2,
    ],
)
def test_secrets_in_webhook_urls_are_masked(url, shown):
    assert without_secrets(f"arn:a:b {url}", "*") == f"arn:a:b {shown}"
