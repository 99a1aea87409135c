"""Wildcards and ARNs: what fits what, and that nothing takes long."""

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from app.core.policy.conditions import ArnPattern, Pattern, parse_pattern, tokenize
from tests.support.work import lines_executed


@pytest.mark.parametrize(
    ("text", "value", "fits"),
    [
        ("", "", True),
        ("a", "a", True),
        ("a", "A", False),
        ("*", "", True),
        ("*", "anything/at all", True),
        ("a*", "abc", True),
        ("a*", "ba", False),
        ("*c", "abc", True),
        ("a*c", "ac", True),
        ("a*c", "a", False),
        ("aa*aa", "aaa", False),
        ("a?c", "abc", True),
        ("a?c", "ac", False),
        ("?", "", False),
        ("*?", "", False),
        ("*?b*", "ab", True),
        ("*?b*", "b", False),
        ("a*b?c*d", "axxbyczd", True),
        ("a**b", "ab", True),
        ("[a]*", "[a]x", True),
        ("home/*/x", "home/a/b/x", True),
    ],
)
def test_pattern_matches_according_to_wildcards(text, value, fits):
    assert parse_pattern(text).matches(value) is fits


@settings(max_examples=500, deadline=None)
@given(st.text("ab*?", max_size=8), st.text("ab", max_size=10))
def test_matching_agrees_with_regular_expressions(text, value):
    expression = "".join({"*": ".*", "?": "."}.get(one, re.escape(one)) for one in text)
    assert parse_pattern(text).matches(value) is bool(re.fullmatch(expression, value, re.DOTALL))


@pytest.mark.parametrize("text", ["*a" * 1000, "*?a" * 600, "*" + "?a" * 900 + "*b", "?" * 2000 + "*x"])
def test_steps_grow_with_the_sum_of_the_lengths_and_not_with_their_product(text):
    built, value = Pattern(tokenize(text)), "a" * 32_768
    assert lines_executed(lambda: built.matches(value)) < 4 * (len(text) + len(value))


def test_substituted_variable_is_literal():
    assert not Pattern(["home/", "*", "/x"]).matches("home/alice/x")
    assert Pattern(["home/", "*", "/x"]).matches("home/*/x")


@pytest.mark.parametrize(
    ("text", "arn", "fits"),
    [
        ("*", "arn:aws:s3:::bucket", True),
        ("arn:aws:s3:::*", "arn:aws:s3:::bucket/key", True),
        ("arn:aws:s3:::bucket/*", "arn:aws:s3:::bucket/a:b", True),
        ("arn:aws:s3:::bucket/*", "arn:aws:s3:::bucket", False),
        ("arn:aws:s3:::bucket*", "arn:aws:s3:::bucket/x", True),
        ("arn:*:s3:::bucket", "arn:aws:s3:::bucket", True),
        ("arn:aws:*:bucket", "arn:aws:s3:::bucket", False),
        ("arn:aws:iam::*:user/x", "arn:aws:iam::123456789012:user/x", True),
        ("arn:aws:iam::*", "arn:aws:iam::123456789012:user/x", False),
        ("arn:aws:s3:::bucket", "arn:aws:s3", False),
    ],
)
def test_no_wildcard_reaches_beyond_its_segment_of_an_arn(text, arn, fits):
    assert ArnPattern(tuple(tokenize(text))).matches(arn) is fits
