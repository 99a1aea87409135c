"""Default values for optional callbacks."""

from typing import Any


def do_nothing(*_arguments: object) -> None:
    """Ignore the call."""


def always_false() -> bool:
    """Report a condition that never holds."""
    return False


def always_zero() -> int:
    """Report a count or time of zero."""
    return 0


def empty_text() -> str:
    """Report no message."""
    return ""


def empty_dict() -> dict[Any, Any]:
    """Report no entries."""
    return {}


def empty_tuple() -> tuple[()]:
    """Report no items."""
    return ()
