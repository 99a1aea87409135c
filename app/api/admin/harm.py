"""The fields `harm` and `allow` of destructive endpoints. Manual: docs/reference/recovery.md#previews"""

from collections.abc import Iterable

from app.api.admin.endpoints import Shape
from app.core.errors import CommandRefused
from app.core.harm import Harm, parse_kinds


class HarmShape(Shape):
    """A harmful consequence of a request. `kind`: unreadable, deleted, public, unrestricted, unlocked, unencrypted,
    expired or outdated. `explanation`: the things that `total` counts. `examples`: at most 10 of them. `complete`:
    otherwise `total` is a lower bound, and 0 means unknown. `allowed`: the request asks for this harm or allows it."""

    kind: str
    explanation: str
    total: int
    examples: list[str]
    complete: bool
    allowed: bool


def harm_shapes(harms: Iterable[Harm]) -> list[HarmShape]:
    """The value of a response's field `harm`."""
    return [HarmShape(**each.to_json()) for each in harms]


def allowed_kinds(names: Iterable[str]) -> tuple[str, ...]:
    """The kinds in a request's field `allow`. Raises InvalidInput."""
    try:
        return parse_kinds(names)
    except ValueError as error:
        raise CommandRefused("InvalidInput", f"allow: {error}") from None
