"""What hatchling asks when it builds ZapFS: the packages it needs, and where its files are stored in a wheel."""

from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

_WITHIN_ZAPFS: Final = ("app", "roles", "migrations", "wsgi.py", "gunicorn.conf.py")


class Requirements(MetadataHookInterface):
    """Takes the dependencies from requirements.txt, which every way of installing shares."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Called once for each build."""
        lines = Path(self.root, "requirements.txt").read_text(encoding="utf-8").splitlines()
        metadata["dependencies"] = [line for line in lines if line and not line.startswith("#")]


class Layout(BuildHookInterface[Any]):
    """Puts everything into the one package `zapfs`, beside its launcher. An editable install takes it from here."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Called before a wheel is built; `version` is "standard" or "editable"."""
        if version == "standard":
            build_data["force_include"] |= {name: f"zapfs/{name}" for name in _WITHIN_ZAPFS}
