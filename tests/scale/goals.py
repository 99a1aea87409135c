"""The exit code of a measurement. An exception, and so a wrong result, exits with 1."""

from collections.abc import Sequence

GOAL_MISSED = 3


def report(missed: Sequence[str]) -> int:
    """Print the missed goals of speed or cost, and return the exit code."""
    print("\n".join(f"missed: {line}" for line in missed) or "all goals are met")
    return GOAL_MISSED if missed else 0
