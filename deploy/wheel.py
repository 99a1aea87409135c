"""Tells hatchling where the files of ZapFS are stored in a wheel."""

from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

_WITHIN_ZAPFS: Final = ("app", "roles", "migrations", "wsgi.py", "gunicorn.conf.py", "docs", "CHANGELOG.md")


class Layout(BuildHookInterface[Any]):
    """Puts everything into the one package `zapfs`, beside its launcher. An editable install takes it from here."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Called before a wheel is built; `version` is "standard" or "editable"."""
        if version == "standard":
            build_data["force_include"] |= {name: f"zapfs/{name}" for name in _WITHIN_ZAPFS}
