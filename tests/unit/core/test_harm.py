"""The model of harm, its guard and its rendering."""

import pytest

from app.cli.output import format_harm, print_lines
from app.core.errors import CommandRefused
from app.core.harm import EXAMPLES_MAX, PUBLIC, UNREADABLE, Harm, parse_kinds, require_consent, summarize


def test_equal_harms_are_added_up_with_bounded_examples():
    (total,) = summarize(Harm(PUBLIC, "buckets", examples=(f"b{index}",)) for index in range(50))
    assert (total.total, len(total.examples)) == (50, EXAMPLES_MAX)
    assert Harm.from_json(total.to_json()) == total


def test_an_unknown_amount_needs_consent_and_zero_does_not():
    require_consent([Harm(UNREADABLE, "objects", 0)])
    with pytest.raises(CommandRefused, match=r"objects: unknown.*add --lost"):
        require_consent([Harm(UNREADABLE, "objects", 0, complete=False)], "--lost")


def test_consent_covers_only_the_named_kinds():
    harms = [Harm(UNREADABLE, "objects"), Harm(PUBLIC, "buckets")]
    require_consent(summarize(harms, parse_kinds(["public, unreadable"])))
    with pytest.raises(CommandRefused, match=r"add --allow unreadable\."):
        require_consent(summarize(harms, [PUBLIC]))
    with pytest.raises(ValueError, match="'all' is not a kind"):
        parse_kinds(["all"])


def test_examples_are_escaped_for_the_terminal(capsys):
    print_lines(format_harm([Harm(PUBLIC, "objects", 2, ("a\nb",), complete=False).to_json()]))
    assert capsys.readouterr().out.splitlines() == [
        "public: objects: at least 2",
        "  a\\nb",
        "to accept this harm, add --allow public",
    ]
