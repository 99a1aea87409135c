"""The harm that a destructive command would do, and the guard that refuses harm which was not allowed.

A command computes one list of `Harm`. Its dry run and the console show that list, and the command itself passes it to
`require_consent`. Manual: docs/reference/recovery.md#previews
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

from app.core.errors import CommandRefused

UNREADABLE: Final = "unreadable"
DELETED: Final = "deleted"
PUBLIC: Final = "public"
UNRESTRICTED: Final = "unrestricted"
UNLOCKED: Final = "unlocked"
UNENCRYPTED: Final = "unencrypted"
EXPIRED: Final = "expired"
OUTDATED: Final = "outdated"
UNAVAILABLE: Final = "unavailable"
KINDS: Final = (UNREADABLE, DELETED, PUBLIC, UNRESTRICTED, UNLOCKED, UNENCRYPTED, EXPIRED, OUTDATED, UNAVAILABLE)
EXAMPLES_MAX: Final = 10  # of one harm
NOT_ALLOWED: Final = "HarmNotAllowed"
"""The error code of a refusal."""


class Harm(NamedTuple):
    """One consequence of a command. The field names are those of the JSON field `harm`, and a stored format.

    `explanation`: a plural noun phrase for the counted things, such as "objects that would be stored in plaintext".
    `examples`: names that the caller may list. `complete`: otherwise `total` is a lower bound, and 0 means unknown.
    `allowed`: the command asks for this harm, or its caller has consented.
    """

    kind: str
    explanation: str
    total: int = 1
    examples: tuple[str, ...] = ()
    complete: bool = True
    allowed: bool = False

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> "Harm":
        """The inverse of `to_json`. Fields of later releases are ignored."""
        harm = cls(**{name: fields[name] for name in cls._fields})
        return harm._replace(examples=tuple(harm.examples))

    def to_json(self) -> dict[str, Any]:
        """An element of the JSON field `harm`."""
        return self._asdict() | {"examples": list(self.examples)}

    def __str__(self) -> str:
        amount = str(self.total) if self.complete else f"at least {self.total}" if self.total else "unknown"
        return f"{self.kind}: {self.explanation}: {amount}"


def summarize(harms: Iterable[Harm], allow: Collection[str] = (), examples_max: int = EXAMPLES_MAX) -> tuple[Harm, ...]:
    """Add up equal harms in bounded memory, omit those that certainly affect nothing, and mark the kinds in `allow`."""
    sums: dict[tuple[str, str, bool], Harm] = {}
    for each in harms:
        key = each.kind, each.explanation, each.allowed or each.kind in allow
        before = sums.get(key) or Harm(each.kind, each.explanation, 0, allowed=key[2])
        examples = before.examples
        if len(examples) < examples_max:
            examples = tuple(dict.fromkeys((*examples, *each.examples)))[:examples_max]
        sums[key] = before._replace(
            total=before.total + each.total,
            examples=examples,
            complete=before.complete and each.complete,
        )
    return tuple(each for _, each in sorted(sums.items()) if each.total or not each.complete)


def parse_kinds(names: Iterable[str]) -> tuple[str, ...]:
    """The kinds in texts of the form KIND[,KIND]. Raises ValueError."""
    kinds = {kind.strip() for name in names for kind in name.split(",")}
    if unknown := kinds - set(KINDS):
        raise ValueError(f"{min(unknown)[:40]!r} is not a kind of harm; the kinds are {', '.join(KINDS)}")
    return tuple(sorted(kinds))


def consent_flag(harms: Iterable[Harm]) -> str:
    """The option that allows the harms which are not allowed yet; "" if there are none."""
    kinds = sorted({each.kind for each in harms if not each.allowed})
    return f"--allow {','.join(kinds)}" if kinds else ""


def require_consent(harms: Iterable[Harm], flag: str = "") -> None:
    """Raises CommandRefused unless every harm is allowed; an unknown amount counts as harm. `flag`: the option to
    suggest, for a command without --allow."""
    if refused := [each for each in summarize(harms) if not each.allowed]:
        listed = "; ".join(map(str, refused))
        step = f"--dry-run shows the details. To accept this harm, add {flag or consent_flag(refused)}."
        raise CommandRefused(NOT_ALLOWED, f"Nothing was changed, because the command would do harm ({listed}). {step}")
