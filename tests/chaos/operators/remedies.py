"""An operator who does what the printed remedies say, and nothing else."""

import re
import shlex
import shutil
import time
from collections.abc import Callable

from tests.chaos.operators.installations import Installation
from tests.chaos.operators.oracle import Claims

_PATIENCE_SECONDS = 20
"""How long a problem must persist before the operator does more than switch machines on."""
_CHANGES = re.compile(
    r"zapfs admin (gc resume|cluster (cancel-change|profile|\w+ --resume|scrub --now)|loss acknowledge)[^`]*"
)


class RemedyFollower:
    """Each turn makes at most one change, and takes the least drastic remedy."""

    def __init__(self, site: Installation, delete_lost: Callable[[], None]) -> None:
        self._delete_lost = delete_lost
        self._site = site
        self._acted_s = time.monotonic()
        self._tried: set[str] = set()
        self._additions = 0

    def turn(self, claims: Claims) -> None:
        remedies = [one["remedy"] for one in claims.conditions]
        if not remedies:  # before 0.4.0, only the manual had them
            remedies = ["bring it back online, or replace it; free space, or add disks; `zapfs admin gc resume`"]
        text = " ".join(remedies).lower()
        is_persistent = time.monotonic() - self._acted_s > _PATIENCE_SECONDS
        if (
            self._restore_machines(text)
            or self._replace(text, is_persistent)
            or self._run(claims, remedies, is_persistent)
        ):
            self._acted_s = time.monotonic()
        elif (
            is_persistent
            and re.search("add (disks|devices|capacity)|(another|larger) disk", text)
            and self._additions < 4
        ):
            self._additions += self._site.add()
            self._acted_s = time.monotonic()

    def _restore_machines(self, text: str) -> bool:
        site = self._site
        if (
            re.search("back online|start (the host|the manager|managers)|its mount", text)
            and site.stopped - site.destroyed
        ):
            for name in sorted(site.stopped - site.destroyed, reverse=True):
                site.note(f"remedy: start {name}")
                site.start(name)
            return True
        if "delete the set-aside" in text:
            for path in (site.get("/v1/disks") or {}).get("metadata", {}).get("set_aside", ()):
                assert path.startswith(f"{site.root}/")
                shutil.rmtree(path)
        return bool(re.search("free (some )?space", text)) and site.free_space()

    def _replace(self, text: str, is_persistent: bool) -> bool:
        """A refusal names --lost. The operator uses it only for a disk that is really gone, and only after waiting."""
        site = self._site
        if not (is_persistent and re.search("replace (it|them)|failed permanently|--lost", text)):
            return False
        dead = [unit for unit, state in site.states().items() if unit in site.destroyed and state != "out"]
        return bool(
            [
                unit
                for unit in dead
                if site.replace(unit) or site.replace(unit, "--lost") or site.remove([unit], "--lost")
            ]
        )

    def _run(self, claims: Claims, remedies: list[str], is_persistent: bool) -> bool:
        if (
            is_persistent
            and any("`zapfs checkpoint create`" in one for one in remedies)
            and self._site.back_up_database()
        ):
            return True
        if is_persistent and any("`zapfs backup recovery-file" in one for one in remedies):
            return self._site.backup("recovery-file", str(self._site.recovery_file), str(self._site.root / "backups"))
        for command in (found[0] for remedy in remedies for found in _CHANGES.finditer(remedy)):
            words = shlex.split(command)[2:]
            is_settled = not any(one["severity"] == "unknown" for one in claims.conditions)
            if words[0] == "gc" and (claims.conditions or command not in self._tried):
                self._tried.add(command)
                self._site.admin(*words, at_gateway=True)
            elif words[0] == "loss" and is_persistent and is_settled:
                return self._site.admin(*words)
            elif "--convert" in words:
                if is_persistent and len(remedies) == 1:
                    self._delete_lost()
                    return self._site.admin(*words)
            elif words[0] == "cluster" and (is_persistent or "--now" in words) and command not in self._tried:
                self._tried.add(command)
                return self._site.admin(*words)
        return False
