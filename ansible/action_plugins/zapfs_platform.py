"""Checks that ZapFS, and the wheels of a wheelhouse, can run on a host.

The host is described by the NAME=VALUE lines that roles/common/tasks/platform.yml collects.
"""

from collections.abc import Iterable, Mapping
from pathlib import PurePath
from typing import Any, Final

from ansible.plugins.action import ActionBase
from packaging import tags
from packaging.utils import InvalidWheelFilename, parse_wheel_filename

PYTHONS: Final = ("3.11", "3.12", "3.13", "3.14")
PROCESSORS: Final = ("x86_64", "aarch64")
SUPPORTED: Final = (
    "The playbooks support Debian 12, and other Debian-based systems with Python "
    f"{PYTHONS[0]} to {PYTHONS[-1]}, on {' or '.join(PROCESSORS)}"
)
_MANYLINUX_ALIASES: Final = {5: "manylinux1", 12: "manylinux2010", 17: "manylinux2014"}
"""Minor version of glibc 2 -> the older name of its platform tag (PEP 600)."""


def parse_host(lines: Iterable[str]) -> dict[str, str]:
    """Other lines, such as a login banner, are ignored."""
    pairs = (line.strip().partition("=") for line in lines)
    return {name: value.strip("\"'") for name, separator, value in pairs if separator}


def host_problem(host: Mapping[str, str], *, runs_zapfs: bool, has_package: bool = False) -> str | None:
    """Why the host is not supported. One that only has a single database or a balancer needs only Debian's packages."""
    if "debian" not in f"{host.get('ID', '')} {host.get('ID_LIKE', '')}".split():
        return f"the operating system is {host.get('PRETTY_NAME') or 'unknown'}. {SUPPORTED}"
    if not runs_zapfs:
        return None
    if host.get("PROCESSOR") not in PROCESSORS:
        return f"the CPU architecture is {host.get('PROCESSOR') or 'unknown'}. {SUPPORTED}"
    if has_package:  # it includes Python
        return None
    if host.get("PYTHON") not in PYTHONS:
        found = f"is Python {host['PYTHON']}" if host.get("PYTHON") else "cannot be run"
        return f"zapfs_python {found}. {SUPPORTED}. Install such a Python and set zapfs_python to it"
    return None


def wheelhouse_problem(host: Mapping[str, str], wheels: Iterable[str]) -> str | None:
    """Why pip could not install these wheels on a supported host. Each package needs one wheel that fits."""
    accepted = _accepted_tags(host)
    usable: set[str] = set()
    others: dict[str, str] = {}
    for file in sorted(PurePath(wheel).name for wheel in wheels):
        try:
            package, _, _, offered = parse_wheel_filename(file)
        except InvalidWheelFilename:
            continue  # pip ignores it too
        if offered & accepted:
            usable.add(package)
        else:
            others[package] = file
    missing = [file for package, file in others.items() if package not in usable]
    if not missing:
        return None
    return (
        f"the wheelhouse has {missing[0]}, but the host has Python {host['PYTHON']} on {host['PROCESSOR']} with "
        f"{host.get('LIBC') or 'an unknown C library'}. Run `make wheelhouse PYTHON=python{host['PYTHON']}` on a "
        "machine with the host's CPU architecture and operating system, or set zapfs_python or zapfs_wheelhouse"
    )


def _accepted_tags(host: Mapping[str, str]) -> set[tags.Tag]:
    version = tuple(map(int, host["PYTHON"].split(".")))
    interpreter = "cp" + host["PYTHON"].replace(".", "")
    libc = host.get("LIBC", "")
    minors = range(int(libc.split(".")[1]) + 1 if libc.startswith("glibc 2.") else 0)
    systems = ["linux", *(f"manylinux_2_{minor}" for minor in minors)]
    systems += [alias for minor, alias in _MANYLINUX_ALIASES.items() if minor in minors]
    platforms = [f"{system}_{host['PROCESSOR']}" for system in systems]
    return {
        *tags.cpython_tags(version, [interpreter], platforms),
        *tags.compatible_tags(version, interpreter, platforms),
    }


class ActionModule(ActionBase):  # type: ignore[misc]
    """Checks that a host's platform is supported. Usage: `zapfs_platform: {host: [LINE], runs_zapfs: BOOLEAN,
    has_package: BOOLEAN, wheels: [PATH]}`."""

    _VALID_ARGS = frozenset({"host", "runs_zapfs", "has_package", "wheels"})

    def run(self, tmp: str | None = None, task_vars: dict[str, Any] | None = None) -> dict[str, Any]:
        result: dict[str, Any] = super().run(tmp, task_vars)
        arguments = self._task.args
        host = parse_host(arguments["host"])
        problem = host_problem(host, runs_zapfs=arguments["runs_zapfs"], has_package=arguments["has_package"])
        if problem is None and arguments["wheels"]:
            problem = wheelhouse_problem(host, arguments["wheels"])
        if problem is not None:
            result.update(failed=True, msg=f"{(task_vars or {})['inventory_hostname']}: {problem}")
        return result
