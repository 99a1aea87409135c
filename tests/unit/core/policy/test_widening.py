"""Which buckets a change of statements may open."""

import pytest

from app.core.policy.anonymous_access import with_level
from app.core.policy.widening import statements_of, widened_buckets


def rule(effect="Allow", action="s3:GetObject", resource="arn:aws:s3:::app/*", **more):
    return {"Effect": effect, "Action": action, "Resource": resource, **more}


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ([rule()], [rule(action=["s3:GetObject"], Sid="renamed")], set()),
        ([rule()], [], set()),
        ([], [rule("Deny")], set()),
        ([], [rule()], {"app"}),
        ([rule("Deny")], [], {"app"}),
        ([rule(Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}})], [rule()], {"app"}),
        ([], [rule(resource="arn:aws:s3:::ap*")], {"*"}),
        ([], [rule(resource="arn:aws:s3:::${aws:username}/*")], {"*"}),
        ([], [rule(action="admin:CreateUser")], {"*"}),
        ([], [{"Effect": "Allow", "Action": "s3:*", "NotResource": "arn:aws:s3:::app"}], {"*"}),
        (with_level([], "app", "", "public"), with_level([], "app", "", "download"), set()),
    ],
)
def test_new_grants_and_removed_denials_widen(before, after, expected):
    assert widened_buckets(before, after) == expected


def test_a_prefix_of_a_merged_listing_statement_is_not_new():
    merged, single = (rule(Condition={"StringEquals": {"s3:prefix": prefixes}}) for prefixes in (["a", "b"], ["a"]))
    assert (widened_buckets([merged], [single]), widened_buckets([single], [merged])) == (set(), {"app"})


@pytest.mark.parametrize("document", [[], "text", {"statement": [rule()]}, {"Statement": ["text"]}])
def test_an_unknown_structure_is_not_taken_for_an_empty_policy(document):
    with pytest.raises(ValueError, match="Statement"):
        statements_of(document)
