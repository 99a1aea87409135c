"""The commands of `zapfs admin` about tiers."""

from collections.abc import Mapping
from typing import Final

from app.cli.admin.spec import AdminCommand, Arguments, RequestBody, given_fields

_TIERS: Final = "/v1/tiers"
_TIER: Final = _TIERS + "/{storage_class}"


def _new_tier(given: Arguments) -> RequestBody:
    """Raises ValueError."""
    for option in ("remote", "bucket"):
        if not given.get(option):
            raise ValueError(f"--{option} is missing")
    named = given_fields("storage_class", "remote", "bucket", "prefix", "archive", "remote_class", "untried")(given)
    flags = {"keeps_names": bool(given.get("keep_names")), "hides_size": bool(given.get("hide_size"))}
    return {**named, **flags}


TIER_COMMANDS: Final[Mapping[str, AdminCommand]] = {
    "add": AdminCommand(
        "store the data of a storage class in a bucket on a remote",
        "POST",
        _TIERS,
        ("storage_class",),
        ("remote", "bucket", "prefix", "archive!", "remote_class", "keep_names!", "hide_size!", "untried!"),
        _new_tier,
    ),
    "list": AdminCommand(
        "list tiers",
        "GET",
        _TIERS,
        columns=("storage_class", "remote", "bucket", "prefix", "archive", "objects", "waiting", "error"),
    ),
    "show": AdminCommand("show a tier", "GET", _TIER, ("storage_class",)),
    "empty": AdminCommand(
        "move the data of every object in a tier back to local storage", "POST", _TIER + "/empty", ("storage_class",)
    ),
    "remove": AdminCommand("remove a tier that holds no objects", "DELETE", _TIER, ("storage_class",)),
}
